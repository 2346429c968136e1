//go:build integration

package cassandra_test

import (
	"os"
	"testing"

	"github.com/quipudb/quipu/internal/store/shardstore/cassandra/cassandratest"
	"github.com/quipudb/quipu/internal/store/shardstore/table"
	"github.com/quipudb/quipu/internal/store/shardstore/table/tabletest"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

func TestMain(m *testing.M) { os.Exit(testserver.Main(m)) }

func TestConformance(t *testing.T) {
	tabletest.Run(t, func(t *testing.T) table.Table { return cassandratest.Open(t, cassandratest.Init(t, table.Layout{})) })
}
