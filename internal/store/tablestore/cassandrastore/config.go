package cassandrastore

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"strconv"
	"strings"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"
)

// Consistency says how many replicas must have a write, and answer a read. All nodes
// that count in one keyspace use the same.
type Consistency string

const (
	// Quorum is a majority of all replicas, in all datacenters together.
	Quorum Consistency = "quorum"
	// LocalQuorum is a majority of the replicas in Config.Datacenter: faster where there
	// are several, but an acknowledgement says nothing of the others.
	LocalQuorum Consistency = "local_quorum"
)

// Config says where and how counters are kept in Cassandra. Hosts alone are enough.
type Config struct {
	// Hosts are some of the cluster's nodes, host or host:port. The others are found
	// through them.
	Hosts []string
	// Keyspace is "quipu" by default.
	Keyspace string
	// Replication is used by Init alone: replicas in each datacenter, "3" (the default),
	// or only in some: "east:3,west:3".
	Replication string
	// Consistency is Quorum by default.
	Consistency Consistency
	// Datacenter is whose nodes are asked. LocalQuorum needs it.
	Datacenter     string
	User, Password string
	TLS            *tls.Config // nil connects without
	// Timeout is how long one request may take, 2.5 s by default: longer than a server tries
	// to write, and short enough to ask another one within a caller's deadline. What a write
	// did that timed out is unknown.
	Timeout time.Duration
	Logger  *slog.Logger
}

var (
	keyspaceName    = regexp.MustCompile(`^[a-z][a-z0-9_]{0,47}$`)
	datacenterName  = regexp.MustCompile(`^[A-Za-z0-9_.:-]+$`)
	errNoHosts      = errors.New("no Cassandra host is given")
	errNoDatacenter = errors.New("consistency local_quorum needs a datacenter")
)

// withDefaults returns the whole configuration, or all that is wrong with it.
func (c Config) withDefaults() (Config, error) {
	if c.Keyspace == "" {
		c.Keyspace = "quipu"
	}
	if c.Replication == "" {
		c.Replication = "3"
	}
	if c.Consistency == "" {
		c.Consistency = Quorum
	}
	if c.Timeout == 0 {
		c.Timeout = 2500 * time.Millisecond
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	var errs []error
	if len(c.Hosts) == 0 {
		errs = append(errs, errNoHosts)
	}
	if !keyspaceName.MatchString(c.Keyspace) {
		errs = append(errs, fmt.Errorf("keyspace %q: it has a-z, 0-9 and _, begins with a letter, and has at most 48 characters", c.Keyspace))
	}
	if c.Keyspace == "system" || strings.HasPrefix(c.Keyspace, "system_") {
		errs = append(errs, fmt.Errorf("keyspace %s is Cassandra's own: take another name", c.Keyspace))
	}
	if _, err := parseReplication(c.Replication); err != nil {
		errs = append(errs, err)
	}
	switch c.Consistency {
	case Quorum:
	case LocalQuorum:
		if c.Datacenter == "" {
			errs = append(errs, errNoDatacenter)
		}
	default:
		errs = append(errs, fmt.Errorf("consistency %q: it is %s or %s", c.Consistency, Quorum, LocalQuorum))
	}
	if c.Timeout < 0 {
		errs = append(errs, fmt.Errorf("timeout %s: it is positive", c.Timeout))
	}
	return c, errors.Join(errs...)
}

// replicas are those of a keyspace, by datacenter; "" is each that is not named.
type replicas map[string]int

func (r replicas) in(datacenter string) int {
	if n, named := r[datacenter]; named {
		return n
	}
	return r[""]
}

func parseReplication(text string) (replicas, error) {
	all := make(replicas)
	for part := range strings.SplitSeq(text, ",") {
		datacenter, number := "", part
		if i := strings.LastIndexByte(part, ':'); i >= 0 {
			datacenter, number = part[:i], part[i+1:]
		}
		n, err := strconv.Atoi(number)
		if err != nil || n < 1 || datacenter != "" && !datacenterName.MatchString(datacenter) || datacenter == "" && text != part || all[datacenter] > 0 {
			return nil, fmt.Errorf(`replication %q: it is a number of replicas, "3", or one for each datacenter, "east:3,west:3"`, text)
		}
		all[datacenter] = n
	}
	return all, nil
}

// agreement is what all nodes on one keyspace must have in common: a write by one
// level and a read by another need not meet in any replica.
func (c Config) agreement() string {
	if c.Consistency == LocalQuorum {
		return fmt.Sprintf("%s in %s", c.Consistency, c.Datacenter)
	}
	return string(c.Consistency)
}

// cql puts the keyspace's name into a statement, for $ks. Full names mean the same on every
// connection.
func (c Config) cql(statement string) string {
	return strings.ReplaceAll(statement, "$ks", c.Keyspace)
}

// levels are the consistency of plain reads and writes, that of conditional writes
// among themselves, and that of writes which may be lost.
func (c Config) levels() (quorum, serial, one gocql.Consistency) {
	if c.Consistency == LocalQuorum {
		return gocql.LocalQuorum, gocql.LocalSerial, gocql.LocalOne
	}
	return gocql.Quorum, gocql.Serial, gocql.One
}

// connect opens a session. ctx bounds the wait.
func (c Config) connect(ctx context.Context) (*gocql.Session, error) {
	quorum, serial, _ := c.levels()
	cluster := gocql.NewCluster(c.Hosts...)
	cluster.Consistency, cluster.SerialConsistency = quorum, serial
	cluster.Timeout, cluster.ConnectTimeout = c.Timeout, max(c.Timeout, 5*time.Second)
	// Each write says its own stamp, and what comes of it, we decide.
	cluster.DefaultTimestamp = false
	cluster.RetryPolicy = nil
	// The driver would hold each request back for a moment, to send several together:
	// the store above has gathered them already.
	cluster.WriteCoalesceWaitTime = 0
	cluster.ReconnectInterval = 2 * time.Second
	cluster.Logger = newDriverLog(c.Logger)
	hosts := gocql.RoundRobinHostPolicy()
	if c.Datacenter != "" {
		hosts = gocql.DCAwareRoundRobinPolicy(c.Datacenter)
	}
	cluster.Metadata.CacheMode = gocql.KeyspaceOnly // tells where replicas are
	if c.Consistency == LocalQuorum {
		// A server elsewhere would take the local level for that of its own datacenter.
		cluster.HostFilter = gocql.DataCenterHostFilter(c.Datacenter)
	}
	answering := newSilent(hosts)
	// The first replica of a partition gets all that concerns it, so that conditional
	// writes to it seldom meet.
	cluster.PoolConfig.HostSelectionPolicy = gocql.TokenAwareHostPolicy(answering, gocql.DoNotShuffleReplicas())
	cluster.QueryObserver, cluster.BatchObserver = answering, answering
	if c.User != "" {
		cluster.Authenticator = gocql.PasswordAuthenticator{Username: c.User, Password: c.Password}
	}
	if c.TLS != nil {
		cluster.SslOpts = &gocql.SslOptions{Config: c.TLS, EnableHostVerification: !c.TLS.InsecureSkipVerify}
	}

	// The driver knows no context here: we may leave before it does.
	type result struct {
		session *gocql.Session
		err     error
	}
	done := make(chan result, 1)
	go func() {
		session, err := cluster.CreateSession()
		done <- result{session, err}
	}()
	select {
	case r := <-done:
		if r.err != nil && c.Consistency == LocalQuorum && strings.Contains(r.err.Error(), "host was filtered") {
			return nil, fmt.Errorf("none of them is in datacenter %s: %w", c.Datacenter, r.err)
		}
		return r.session, r.err
	case <-ctx.Done():
		go func() {
			if r := <-done; r.session != nil {
				r.session.Close()
			}
		}()
		return nil, ctx.Err()
	}
}
