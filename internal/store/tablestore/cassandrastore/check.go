package cassandrastore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// mostSkew is how far the servers' clocks may be apart before Check speaks of it.
const mostSkew = time.Second

// Check looks at whether the keyspace is as the promises need it. It changes nothing but
// one partition of its own. An error says that the configuration itself is wrong.
func Check(ctx context.Context, cfg Config) ([]table.Finding, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	session, err := cfg.connect(ctx)
	if err != nil {
		return []table.Finding{{
			Problem: fmt.Sprintf("no connection to Cassandra at %s: %v", strings.Join(cfg.Hosts, ", "), err),
			Remedy:  "check hosts and port (native_transport_port), user and password, TLS, and the name of the datacenter",
		}}, nil
	}
	defer session.Close()
	c := &checker{ctx: ctx, cfg: cfg, session: session}
	c.datacenters()
	c.clocks()
	if c.replication() {
		c.tables()
	}
	return c.findings, nil
}

type checker struct {
	ctx      context.Context // of the one call of Check
	cfg      Config
	session  *gocql.Session
	findings []table.Finding
	servers  map[string]int // in each datacenter
}

func (c *checker) find(remedy, problem string, args ...any) {
	c.findings = append(c.findings, table.Finding{Problem: fmt.Sprintf(problem, args...), Remedy: remedy})
}

// datacenters finds the servers, and whether all are new enough.
func (c *checker) datacenters() {
	servers, err := listServers(c.ctx, c.session)
	if err != nil {
		c.find("grant the user SELECT on the keyspace system", "%v", err)
	}
	c.servers = countByDatacenter(servers)
	for _, s := range servers {
		if major, _ := strconv.Atoi(strings.SplitN(s.release, ".", 2)[0]); major < 4 {
			c.find("update Cassandra to 4.0 or later", "a server in datacenter %s is of version %s: its tables have no read_repair", s.datacenter, s.release)
		}
	}
}

// clocks compares the servers' times, by which values expire and conditional writes are
// ordered.
func (c *checker) clocks() {
	var ahead []time.Duration
	for _, a := range askAll[time.Time](c.ctx, c.session, "SELECT toTimestamp(now()) FROM system.local") {
		if a.err != nil {
			c.find("start it, or remove it from the cluster", "server %s does not answer: %v", a.server, a.err)
			continue
		}
		ahead = append(ahead, a.value.Sub(a.at))
	}
	if len(ahead) == 0 {
		return
	}
	if apart := slices.Max(ahead) - slices.Min(ahead); apart > mostSkew {
		c.find("set all servers' clocks by NTP", "the servers' clocks are %s apart: expiry is that much off, and conditional writes wait for the slowest clock", apart.Round(time.Millisecond))
	}
}

// replication looks at the keyspace. It reports whether there is one.
func (c *checker) replication() bool {
	replication, err := readReplication(c.ctx, c.session, c.cfg.Keyspace)
	if errors.Is(err, gocql.ErrNotFound) {
		c.find("quipu store init creates it", "there is no keyspace %s", c.cfg.Keyspace)
		return false
	}
	if err != nil {
		c.find("grant the user SELECT on the keyspace system_schema", "keyspace %s can't be looked at: %v", c.cfg.Keyspace, err)
		return false
	}
	c.findings = append(c.findings, replicationFindings(c.cfg, replication, c.servers)...)
	all := 0
	for _, value := range replication {
		n, _ := strconv.Atoi(value) // the others are options
		all += n
	}
	if all < 3 {
		c.sync()
	}
	return true
}

// sync looks at when the servers acknowledge a write. With three replicas one that dies forgets what the
// others still have; with fewer it is lost.
func (c *checker) sync() {
	for _, a := range askAll[string](c.ctx, c.session, "SELECT value FROM system_views.settings WHERE name = 'commitlog_sync'") {
		if a.err != nil {
			c.find("grant the user SELECT on the keyspace system_views", "the settings of server %s can't be read: %v", a.server, a.err)
		} else if a.value == "periodic" {
			c.find("set commitlog_sync to group or batch in its cassandra.yaml, or have three replicas",
				"server %s has commitlog_sync periodic: when it dies, the last seconds of what it has acknowledged are lost", a.server)
		}
	}
}

// replicationFindings judges a keyspace's replication for the consistency asked for,
// with so many servers in each datacenter.
func replicationFindings(cfg Config, replication map[string]string, servers map[string]int) []table.Finding {
	replicas, n, up := make(map[string]int), 0, 0
	for option, value := range replication {
		if r, err := strconv.Atoi(value); err == nil {
			replicas[option] = r
			n += r
			up += min(r, servers[option])
		}
	}
	where, simple := "all datacenters", strings.HasSuffix(replication["class"], "SimpleStrategy")
	if simple {
		up = 0
		for _, s := range servers {
			up += s
		}
	}
	more := fmt.Sprintf("ALTER KEYSPACE %s WITH replication = {'class': 'NetworkTopologyStrategy', …}, 3 for each datacenter, then nodetool repair --full on each server", cfg.Keyspace)

	var found []table.Finding
	find := func(remedy, problem string, args ...any) {
		found = append(found, table.Finding{Problem: fmt.Sprintf(problem, args...), Remedy: remedy})
	}
	if simple && len(servers) > 1 {
		find(more, "keyspace %s has SimpleStrategy, which knows no datacenters, but there are %d", cfg.Keyspace, len(servers))
	}
	if cfg.Consistency == LocalQuorum && !simple {
		n, up, where = replicas[cfg.Datacenter], servers[cfg.Datacenter], "datacenter "+cfg.Datacenter
		if others := len(replicas) - 1; n > 0 && others > 0 {
			find(fmt.Sprintf("use quorum if losing %s must lose nothing; else keep all nodes of Quipu on it", where),
				"consistency local_quorum: an acknowledged write is safe in %s, and reaches the other %d later", where, others)
		}
	}
	switch {
	case n == 0:
		find(more, "%s has no replicas of keyspace %s: nothing can be written with consistency %s", where, cfg.Keyspace, cfg.Consistency)
	case up <= n/2:
		find("add servers, or for a trial lower the replication by ALTER KEYSPACE",
			"%s: %d servers for %d replicas of keyspace %s: there is never a majority, and nothing can be written", where, up, n, cfg.Keyspace)
	case n < 3:
		find(more, "%s: %d replicas of keyspace %s: a majority is all of them, so counting stops when one is down", where, n, cfg.Keyspace)
	}
	return found
}

// tables looks at the tables, and writes and reads as a node does.
func (c *checker) tables() {
	err := verifySchema(c.ctx, c.session, c.cfg)
	if unusable := (*schemaError)(nil); errors.As(err, &unusable) {
		c.find(unusable.remedy, "keyspace %s: %s", c.cfg.Keyspace, unusable.problem)
		return
	} else if err != nil {
		c.find(c.remedy(err), "keyspace %s: %v", c.cfg.Keyspace, err)
		return
	}
	for name, want := range map[string]string{"plain": "BLOCKING", "log": "BLOCKING", "guarded": "NONE"} {
		var readRepair string
		err := c.session.Query("SELECT read_repair FROM system_schema.tables WHERE keyspace_name = ? AND table_name = ?", c.cfg.Keyspace, name).ScanContext(c.ctx, &readRepair)
		if err != nil {
			c.find("quipu store init makes the tables", "table %s.%s can't be looked at: %v", c.cfg.Keyspace, name, err)
		} else if readRepair != want {
			c.find(fmt.Sprintf("ALTER TABLE %s.%s WITH read_repair = '%s'", c.cfg.Keyspace, name, want), "table %s.%s has read_repair %s: a counter that is read may go back", c.cfg.Keyspace, name, readRepair)
		}
	}

	t := newTable(c.session, c.cfg)
	own := table.Key{Family: 0, ID: "check"}
	cell := []table.Cell{{Name: "check", Value: []byte{}}}
	if errs := t.Write(c.ctx, []table.Write{{Key: own, Cells: cell, Stamp: time.Now().UnixMicro()}}); errs != nil {
		c.find(c.remedy(errs[0]), "a plain write fails: %v", errs[0])
	}
	if _, err := t.Change(c.ctx, table.Change{Key: own, Set: cell}); err != nil {
		c.find(c.remedy(err), "a conditional write fails: %v", err)
	}
	if _, err := t.Read(c.ctx, []table.Read{{Key: own}}); err != nil {
		c.find(c.remedy(err), "a read fails: %v", err)
	}
}

// remedy says what to do about a request that failed.
func (c *checker) remedy(err error) string {
	if answer := gocql.RequestError(nil); errors.As(err, &answer) && answer.Code() == gocql.ErrCodeUnauthorized {
		return fmt.Sprintf("GRANT SELECT ON KEYSPACE %[1]s TO %[2]s, and GRANT MODIFY ON KEYSPACE %[1]s TO %[2]s", c.cfg.Keyspace, c.cfg.User)
	}
	return "see that enough servers are up (nodetool status)"
}
