//go:build integration

package cassandrastore

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/testcert"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// TestSecured: a Cassandra that wants TLS, a password and rights serves who has them.
// Who has not is told at the start what is missing, and Check says what to do.
func TestSecured(t *testing.T) {
	keystore, trusted := certificate(t)
	s := testserver.Start(t, "cassandra", 1, "KEYSTORE="+keystore)
	admin := Config{Hosts: s.Endpoints, Keyspace: "secured", Replication: "1", Timeout: 20 * time.Second, User: "cassandra", Password: "cassandra", TLS: trusted}
	for Init(t.Context(), admin) != nil { // the first user comes some time after the start
		if err := t.Context().Err(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
	}
	asAdmin := session(t, admin)
	asAdmin("CREATE ROLE nobody WITH LOGIN = true AND PASSWORD = 'p'")
	asAdmin("CREATE ROLE reader WITH LOGIN = true AND PASSWORD = 'p'")
	asAdmin("GRANT SELECT ON KEYSPACE $ks TO reader")
	asAdmin("CREATE ROLE node WITH LOGIN = true AND PASSWORD = 'p'")
	asAdmin("GRANT SELECT ON KEYSPACE $ks TO node")
	asAdmin("GRANT MODIFY ON KEYSPACE $ks TO node")

	as := func(user string) Config {
		cfg := admin
		cfg.User, cfg.Password = user, "p"
		return cfg
	}
	if err := Init(t.Context(), as("node")); err != nil {
		t.Errorf("Init where all is there, by a user who can't make anything: %v", err)
	}
	asAdmin("CREATE KEYSPACE owned WITH replication = {'class': 'NetworkTopologyStrategy', 'replication_factor': 1}")
	asAdmin("CREATE ROLE owner WITH LOGIN = true AND PASSWORD = 'p'")
	asAdmin("GRANT ALL PERMISSIONS ON KEYSPACE owned TO owner")
	owner := as("owner")
	owner.Keyspace = "owned"
	if err := Init(t.Context(), owner); err != nil {
		t.Errorf("Init in a keyspace of one's own: %v", err)
	}
	for _, c := range []struct {
		name   string
		change func(*Config)
		// What a node says at its start, and what Check says to do.
		start, remedy string
	}{
		{"all as it should be", func(*Config) {}, "", ""},
		{"no TLS", func(c *Config) { c.TLS = nil }, "quipu store check tells more", "TLS"},
		{"another authority", func(c *Config) { c.TLS = new(tls.Config) }, "certificate signed by unknown authority", "TLS"},
		{"no user", func(c *Config) { c.User = "" }, "authentication required", "user and password"},
		{"wrong password", func(c *Config) { c.Password = "q" }, "password are incorrect", "user and password"},
		{"no rights", func(c *Config) { c.User = "nobody" }, "nobody has no SELECT permission", "GRANT MODIFY ON KEYSPACE secured TO nobody"},
		{"no right to write", func(c *Config) { c.User = "reader" }, "reader has no MODIFY permission", "GRANT MODIFY ON KEYSPACE secured TO reader"},
	} {
		cfg := as("node")
		c.change(&cfg)
		if err := start(t, cfg); (err == nil) != (c.start == "") || err != nil && !strings.Contains(err.Error(), c.start) {
			t.Errorf("%s: a node starts with %v, want %q", c.name, err, c.start)
		}
		if found, err := Check(t.Context(), cfg); err != nil || !slices.ContainsFunc(found, func(f table.Finding) bool { return strings.Contains(f.Remedy, c.remedy) }) {
			t.Errorf("%s: %q is not what to do: %v, %+v", c.name, c.remedy, err, found)
		}
	}
}

// start begins to count in Cassandra as a node does, and ends at once.
func start(t *testing.T, cfg Config) error {
	t.Helper()
	opened, err := Open(t.Context(), cfg)
	if err != nil {
		return err
	}
	s, err := tablestore.Open(t.Context(), opened, tablestore.Config{Node: "n"})
	if err != nil {
		return err
	}
	return s.Close()
}

// certificate makes one for a server on this machine. It returns the file for the server
// and what its clients need.
func certificate(t *testing.T) (keystore string, trusted *tls.Config) {
	t.Helper()
	ca := testcert.NewAuthority(t)
	cert, key := ca.Issue(t)
	keystore = filepath.Join(t.TempDir(), "keystore.pem")
	if err := os.WriteFile(keystore, slices.Concat(key, cert, ca.PEM), 0o600); err != nil {
		t.Fatal(err)
	}
	trusted = &tls.Config{RootCAs: x509.NewCertPool()}
	trusted.RootCAs.AppendCertsFromPEM(ca.PEM)
	return keystore, trusted
}
