package bigtable_test

import (
	"testing"

	"github.com/quipudb/quipu/internal/store/shardstore/bigtable/bigtabletest"
	"github.com/quipudb/quipu/internal/store/shardstore/table"
	"github.com/quipudb/quipu/internal/store/shardstore/table/tabletest"
)

func TestConformance(t *testing.T) {
	tabletest.Run(t, func(t *testing.T) table.Table { return bigtabletest.Open(t, bigtabletest.Init(t, table.Layout{})) })
}
