// Package bigtabletest creates tables on an in-process Bigtable emulator for tests.
package bigtabletest

import (
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/tablestore/bigtable"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/bigtableemulator"
)

// Config starts an emulator that runs until the test ends. It returns the configuration of a table that does
// not exist yet.
func Config(t testing.TB) bigtable.Config {
	t.Helper()
	server, err := bigtableemulator.Start("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(server.Close)
	return bigtable.Config{
		Project: "project", Instance: "instance", Table: "quipu", Emulator: server.Address, Timeout: time.Minute,
	}
}

// Init returns the configuration of an initialized table on a new emulator.
func Init(t testing.TB, layout table.Layout) bigtable.Config {
	t.Helper()
	cfg := Config(t)
	if err := bigtable.Init(t.Context(), cfg, layout); err != nil {
		t.Fatal(err)
	}
	return cfg
}

// Open connects to an initialized table until the test ends.
func Open(t testing.TB, cfg bigtable.Config) *bigtable.Table {
	t.Helper()
	db, err := bigtable.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	return db
}
