//go:build integration && long

package shard

import (
	"testing"

	"github.com/quipudb/quipu/internal/tablestore/postgres/postgrestest"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/storetest"
)

// TestConformanceOnPostgres runs the storetest suite on a real database, with nearly all data in blobs.
func TestConformanceOnPostgres(t *testing.T) {
	server := postgrestest.Start(t, 1)
	storetest.Run(t, func(t *testing.T, cfg storetest.Config) *storetest.Subject {
		db := postgrestest.Open(t, server.Config(), table.Layout{Shards: 1})
		return newSubject(t, cfg, Config{Table: db, CacheBytes: 1, Resources: newResources(t, 8<<10)})
	})
}
