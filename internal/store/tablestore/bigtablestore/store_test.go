package bigtablestore

import (
	"context"
	"testing"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/store/tablestore/tablestoretest"
)

// TestStore holds counting over this driver to the contract of stores.
func TestStore(t *testing.T) {
	cfg := emulate(t)
	if err := Init(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	tablestoretest.Run(t, true, func(t *testing.T) table.Table {
		db, err := Open(context.Background(), cfg) // the store closes it
		if err != nil {
			t.Fatal(err)
		}
		return db
	})
}
