package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/quipudb/quipu/internal/node"
	"github.com/quipudb/quipu/internal/store/tablestore/bigtablestore"
	"github.com/quipudb/quipu/internal/store/tablestore/cassandrastore"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// databaseFlags say where counters are kept.
type databaseFlags struct {
	Store     string         `help:"Where counters are kept: raft (the data folders of the nodes themselves), cassandra or bigtable." env:"QUIPU_STORE" enum:"raft,cassandra,bigtable" default:"raft"`
	Cassandra cassandraFlags `embed:"" prefix:"cassandra-" group:"Cassandra"`
	Bigtable  bigtableFlags  `embed:"" prefix:"bigtable-" group:"Bigtable"`
}

type cassandraFlags struct {
	Hosts        []string      `help:"Some nodes of the Cassandra cluster, host or host:port, comma-separated." env:"QUIPU_CASSANDRA_HOSTS" placeholder:"ADDR"`
	Keyspace     string        `help:"Keyspace of the counters." env:"QUIPU_CASSANDRA_KEYSPACE" default:"quipu"`
	Replication  string        `help:"For quipu store init: replicas in each datacenter (3), or only in some (east:3,west:3)." env:"QUIPU_CASSANDRA_REPLICATION" default:"3"`
	Consistency  string        `help:"How many replicas must have a write: quorum, or local_quorum, of one datacenter. The same on all nodes." env:"QUIPU_CASSANDRA_CONSISTENCY" enum:"quorum,local_quorum" default:"quorum"`
	Datacenter   string        `help:"Datacenter whose nodes are asked; local_quorum needs it." env:"QUIPU_CASSANDRA_DATACENTER" placeholder:"NAME"`
	User         string        `help:"User." env:"QUIPU_CASSANDRA_USER" placeholder:"NAME"`
	Password     string        `help:"Password; better in the environment or a file than on the command line." env:"QUIPU_CASSANDRA_PASSWORD" placeholder:"TEXT"`
	PasswordFile string        `help:"File that holds it." env:"QUIPU_CASSANDRA_PASSWORD_FILE" type:"existingfile" placeholder:"FILE"`
	TLS          bool          `name:"tls" help:"Connect with TLS." env:"QUIPU_CASSANDRA_TLS"`
	CA           string        `name:"ca" help:"TLS: the certificate that signs those of the nodes (PEM), if the system does not know it." env:"QUIPU_CASSANDRA_CA" type:"existingfile" placeholder:"FILE"`
	Cert         string        `help:"TLS: a certificate for this client." env:"QUIPU_CASSANDRA_CERT" type:"existingfile" placeholder:"FILE"`
	Key          string        `help:"TLS: its key." env:"QUIPU_CASSANDRA_KEY" type:"existingfile" placeholder:"FILE"`
	Timeout      time.Duration `help:"How long one request may take. Below the deadline, it can be repeated." env:"QUIPU_CASSANDRA_TIMEOUT" default:"2500ms"`
}

type bigtableFlags struct {
	Project    string `help:"Google Cloud project." env:"QUIPU_BIGTABLE_PROJECT" placeholder:"ID"`
	Instance   string `help:"Bigtable instance." env:"QUIPU_BIGTABLE_INSTANCE" placeholder:"ID"`
	Table      string `help:"Table of the counters." env:"QUIPU_BIGTABLE_TABLE" default:"quipu"`
	AppProfile string `help:"App profile, which routes to a single cluster; without it the instance's default one." env:"QUIPU_BIGTABLE_APP_PROFILE" placeholder:"ID"`
}

// database is a store's driver with its settings.
type database struct {
	node.Database
	// init makes the schema, check returns what is wrong.
	init  func(context.Context) error
	check func(context.Context) ([]table.Finding, error)
}

// database returns nil for the embedded store.
func (f *databaseFlags) database(logger *slog.Logger) (*database, error) {
	switch f.Store {
	case "cassandra":
		return f.Cassandra.database(logger)
	case "bigtable":
		return f.Bigtable.database(), nil
	default:
		return nil, nil
	}
}

// args are the flags as the command line of another process has them, but for the
// password, since everybody may read command lines.
func (f *databaseFlags) args() []string {
	args := []string{"--store", f.Store}
	add := func(flags ...string) {
		for i := 0; i < len(flags); i += 2 {
			if flags[i+1] != "" {
				args = append(args, flags[i], flags[i+1])
			}
		}
	}
	switch c, b := &f.Cassandra, &f.Bigtable; f.Store {
	case "cassandra":
		add("--cassandra-hosts", strings.Join(c.Hosts, ","), "--cassandra-keyspace", c.Keyspace, "--cassandra-consistency", c.Consistency,
			"--cassandra-datacenter", c.Datacenter, "--cassandra-user", c.User, "--cassandra-password-file", c.PasswordFile,
			"--cassandra-ca", c.CA, "--cassandra-cert", c.Cert, "--cassandra-key", c.Key, "--cassandra-timeout", c.Timeout.String())
		if c.TLS {
			args = append(args, "--cassandra-tls")
		}
	case "bigtable":
		add("--bigtable-project", b.Project, "--bigtable-instance", b.Instance, "--bigtable-table", b.Table, "--bigtable-app-profile", b.AppProfile)
	}
	return args
}

func (f *cassandraFlags) database(logger *slog.Logger) (*database, error) {
	cfg := cassandrastore.Config{
		Hosts: f.Hosts, Keyspace: f.Keyspace, Replication: f.Replication, Consistency: cassandrastore.Consistency(f.Consistency),
		Datacenter: f.Datacenter, User: f.User, Password: f.Password, Timeout: f.Timeout, Logger: logger,
	}
	if len(f.Hosts) == 0 {
		return nil, errors.New("--cassandra-hosts (QUIPU_CASSANDRA_HOSTS) is missing: name some nodes of the Cassandra cluster")
	}
	if f.PasswordFile != "" {
		if f.Password != "" {
			return nil, errors.New("give --cassandra-password or --cassandra-password-file, not both")
		}
		text, err := os.ReadFile(f.PasswordFile)
		if err != nil {
			return nil, err
		}
		cfg.Password = strings.TrimSpace(string(text))
	}
	var err error
	if cfg.TLS, err = f.tls(); err != nil {
		return nil, err
	}
	return &database{
		Database: node.Database{
			Kind: "Cassandra", Place: "cassandra/" + f.Keyspace, Durable: "written at " + f.Consistency,
			Open: func(ctx context.Context) (table.Table, error) { return cassandrastore.Open(ctx, cfg) },
		},
		init:  func(ctx context.Context) error { return cassandrastore.Init(ctx, cfg) },
		check: func(ctx context.Context) ([]table.Finding, error) { return cassandrastore.Check(ctx, cfg) },
	}, nil
}

// tls returns nil where no TLS is asked for.
func (f *cassandraFlags) tls() (*tls.Config, error) {
	if !f.TLS {
		if cmp.Or(f.CA, f.Cert, f.Key) != "" {
			return nil, errors.New("--cassandra-ca, --cassandra-cert and --cassandra-key need --cassandra-tls")
		}
		return nil, nil
	}
	cfg := &tls.Config{MinVersion: tls.VersionTLS12}
	if f.CA != "" {
		pem, err := os.ReadFile(f.CA)
		if err != nil {
			return nil, err
		}
		if cfg.RootCAs = x509.NewCertPool(); !cfg.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("--cassandra-ca: %s holds no certificate", f.CA)
		}
	}
	if f.Cert != "" || f.Key != "" {
		pair, err := tls.LoadX509KeyPair(f.Cert, f.Key)
		if err != nil {
			return nil, fmt.Errorf("--cassandra-cert, --cassandra-key: %w", err)
		}
		cfg.Certificates = []tls.Certificate{pair}
	}
	return cfg, nil
}

func (f *bigtableFlags) database() *database {
	cfg := bigtablestore.Config{
		Project: f.Project, Instance: f.Instance, Table: f.Table, AppProfile: f.AppProfile, Emulator: os.Getenv("BIGTABLE_EMULATOR_HOST"),
	}
	return &database{
		Database: node.Database{
			Kind: "Bigtable", Place: "bigtable/" + f.Project + "/" + f.Instance + "/" + f.Table, Durable: "committed in one cluster",
			Open: func(ctx context.Context) (table.Table, error) {
				t, err := bigtablestore.Open(ctx, cfg)
				if err != nil {
					return nil, err
				}
				return t, nil
			},
		},
		init:  func(ctx context.Context) error { return bigtablestore.Init(ctx, cfg) },
		check: func(ctx context.Context) ([]table.Finding, error) { return bigtablestore.Check(ctx, cfg) },
	}
}

type storeCmd struct {
	Init  storeInitCmd  `cmd:"" help:"Make the schema that counters need in Cassandra or Bigtable, or bring it up to this version."`
	Check storeCheckCmd `cmd:"" help:"Check that the database keeps what Quipu promises, and say what to change."`
}

// chosen returns the database that the flags name; the embedded store has nothing to
// set up.
func (f *databaseFlags) chosen() (*database, error) {
	db, err := f.database(slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})))
	if err == nil && db == nil {
		err = errors.New("--store raft needs no schema: say --store cassandra or --store bigtable")
	}
	if err != nil {
		return nil, &exitError{exitUsage, err}
	}
	return db, nil
}

type storeInitCmd struct {
	databaseFlags
	Within time.Duration `help:"Give up after this time." default:"1m"`
}

// Run makes the schema; it may be repeated.
func (c *storeInitCmd) Run(ctx context.Context) error {
	db, err := c.chosen()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, c.Within)
	defer cancel()
	if err := db.init(ctx); err != nil {
		return err
	}
	fmt.Printf("%s is ready: quipu serve --store %s …\n", db.Place, c.Store)
	return nil
}

type storeCheckCmd struct {
	databaseFlags
	Within time.Duration `help:"Give up after this time." default:"1m"`
}

// Run prints what is wrong, a line each.
func (c *storeCheckCmd) Run(ctx context.Context) error {
	db, err := c.chosen()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, c.Within)
	defer cancel()
	found, err := db.check(ctx)
	if err != nil {
		return err
	}
	for _, f := range found {
		fmt.Println(f.Problem + ": " + f.Remedy)
	}
	if len(found) > 0 {
		return fmt.Errorf("%s does not keep what Quipu promises, or not for sure", db.Place)
	}
	fmt.Printf("%s keeps what Quipu promises\n", db.Place)
	return nil
}
