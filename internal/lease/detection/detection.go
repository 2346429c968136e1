// Package detection chooses what keeps the leases of nodes: the cluster's own
// membership, etcd or ZooKeeper. Nodes hold theirs through it, and supervisors watch
// them.
package detection

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"strings"
	"time"

	"github.com/quipudb/quipu/internal/lease"
	"github.com/quipudb/quipu/internal/lease/etcdlease"
	"github.com/quipudb/quipu/internal/lease/zklease"
)

// What can keep the leases.
const (
	Membership = "membership"
	Etcd       = "etcd"
	ZooKeeper  = "zookeeper"
)

// DefaultTTL is how long a lease lasts without renewal.
const DefaultTTL = 5 * time.Second

const (
	leastTTL, mostTTL = time.Second, time.Minute

	// folder is where the leases of all clusters lie, each cluster's below its id.
	folder = "/quipu/leases/"
)

// Config says what keeps the leases. The zero Config means the membership.
type Config struct {
	By        string
	Endpoints []string // of etcd or ZooKeeper
	TTL       time.Duration
	// CA signs the servers' certificates; Certificate and Key are ours, if they want
	// one. They are PEM texts. With any of them connections are encrypted.
	CA, Certificate, Key []byte
}

// External reports whether it is a service beside the cluster, in which leases have to
// be taken.
func (c *Config) External() bool { return c.By != "" && c.By != Membership }

// Validate reports all that is wrong, each by the name of its setting.
func (c *Config) Validate() error {
	var errs []error
	if !c.External() {
		if len(c.Endpoints) > 0 {
			errs = append(errs, errors.New("detect-endpoints: the membership has none: give --detect etcd or zookeeper with them"))
		}
		return errors.Join(errs...)
	}
	if c.By != Etcd && c.By != ZooKeeper {
		errs = append(errs, fmt.Errorf("detect: %q is none of %s, %s, %s", c.By, Membership, Etcd, ZooKeeper))
	}
	if len(c.Endpoints) == 0 {
		errs = append(errs, fmt.Errorf("detect-endpoints: name the servers of %s, as host:port", c.By))
	}
	for _, e := range c.Endpoints {
		if err := c.validateEndpoint(e); err != nil {
			errs = append(errs, fmt.Errorf("detect-endpoints: %q: %w", e, err))
		}
	}
	if _, err := c.tls(); err != nil {
		errs = append(errs, err)
	}
	if ttl := cmp.Or(c.TTL, DefaultTTL); ttl < leastTTL || ttl > mostTTL {
		errs = append(errs, fmt.Errorf("lease-ttl: %v is not between %v and %v", ttl, leastTTL, mostTTL))
	}
	return errors.Join(errs...)
}

func (c *Config) validateEndpoint(endpoint string) error {
	host := endpoint
	if c.By == Etcd && strings.Contains(endpoint, "://") {
		u, err := url.Parse(endpoint)
		if err != nil {
			return err
		}
		if u.Scheme != "http" && u.Scheme != "https" || u.Path != "" {
			return errors.New("it is neither host:port nor http://host:port nor https://host:port")
		}
		if u.Scheme == "http" && len(c.CA)+len(c.Certificate) > 0 {
			return errors.New("http does not encrypt, though certificates are given")
		}
		host = u.Host
	}
	name, port, err := net.SplitHostPort(host)
	if err == nil && (name == "" || port == "") {
		err = errors.New("it is not host:port")
	}
	return err
}

// tls returns nil where no certificate is given.
func (c *Config) tls() (*tls.Config, error) {
	if len(c.CA)+len(c.Certificate)+len(c.Key) == 0 {
		return nil, nil
	}
	cfg := &tls.Config{MinVersion: tls.VersionTLS12}
	if len(c.CA) > 0 {
		cfg.RootCAs = x509.NewCertPool()
		if !cfg.RootCAs.AppendCertsFromPEM(c.CA) {
			return nil, errors.New("detect-ca: no certificate in it")
		}
	}
	if len(c.Certificate)+len(c.Key) > 0 {
		cert, err := tls.X509KeyPair(c.Certificate, c.Key)
		if err != nil {
			return nil, fmt.Errorf("detect-cert, detect-key: %w", err)
		}
		cfg.Certificates = []tls.Certificate{cert}
	}
	return cfg, nil
}

// Service keeps and watches leases.
type Service interface {
	lease.Keeper
	lease.Watcher
	// Silence returns for how long the service has not answered, 0 if it does.
	Silence() time.Duration
	// Close ends all work; what is held and was not released expires.
	Close() error
}

// Open returns the service of a valid, external Config, for the cluster of this id.
// It need not be there yet.
func (c *Config) Open(cluster string, logger *slog.Logger) (Service, error) {
	secure, err := c.tls()
	if err != nil {
		return nil, err
	}
	ttl := cmp.Or(c.TTL, DefaultTTL)
	if c.By == Etcd {
		return etcdlease.Open(etcdlease.Config{Endpoints: c.Endpoints, Folder: folder + cluster + "/", TTL: ttl, TLS: secure, Logger: logger})
	}
	return zklease.Open(zklease.Config{Endpoints: c.Endpoints, Folder: folder + cluster, TTL: ttl, TLS: secure, Logger: logger})
}
