//go:build integration && long

package cassandrastore

import (
	"sync/atomic"
	"testing"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/store/tablestore/tablestoretest"
	"github.com/quipudb/quipu/internal/store/tablestore/tabletest"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

func init() { longTier = true }

// TestReplicated runs the table and store conformance suites against three servers.
func TestReplicated(t *testing.T) {
	cfg := prepare(t, testserver.Shared(t, "cassandra", 3).Endpoints, 3)
	t.Run("table", func(t *testing.T) {
		tables := []table.Table{open(t, cfg), open(t, cfg), open(t, cfg)}
		var next atomic.Int32
		tabletest.Run(t, func(*testing.T) table.Table { return tables[next.Add(1)%3] })
	})
	t.Run("store", func(t *testing.T) {
		tablestoretest.Run(t, true, func(t *testing.T) table.Table { return open(t, cfg) })
	})
}
