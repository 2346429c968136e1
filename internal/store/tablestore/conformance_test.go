package tablestore_test

import (
	"testing"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/store/tablestore/tablestoretest"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestConformance holds the store to the contract of stores, over the plain reference
// of a database.
func TestConformance(t *testing.T) {
	db := memtable.New()
	tablestoretest.Run(t, false, func(*testing.T) table.Table { return db.Share() })
}
