//go:build integration

package cassandrastore

import (
	"fmt"
	"testing"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/cqlproxy"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// TestReadSettles: who reads a change that another node made lets it settle, once, and
// writes down that it has.
func TestReadSettles(t *testing.T) {
	cfg := prepare(t, testserver.Shared(t, "cassandra", 1).Endpoints, 1)
	writer, reader := open(t, cfg), open(t, cfg)
	key := table.Key{Family: 's', ID: "k"}
	statics := func() (change, settled int64) {
		t.Helper()
		if err := reader.session.Query(cfg.cql("SELECT change, settled FROM $ks.guarded WHERE key = ? LIMIT 1"), partition(key)).ScanContext(t.Context(), &change, &settled); err != nil {
			t.Fatal(err)
		}
		return change, settled
	}
	read := func(by *Table) {
		t.Helper()
		contents, err := by.Read(t.Context(), []table.Read{{Key: key}})
		if err != nil || len(contents[0].Guarded) != 2 {
			t.Fatalf("%v, %v", contents, err)
		}
	}
	set := []table.Cell{{Name: "a", Value: []byte("1")}, {Name: "b", Value: []byte("1")}}
	if applied, err := writer.Change(t.Context(), table.Change{Key: key, Set: set}); err != nil || !applied {
		t.Fatal(applied, err)
	}
	read(writer)
	change, settled := statics()
	if change == 0 || settled != 0 {
		t.Errorf("change %d, settled %d: who made a change knows that it has settled", change, settled)
	}
	read(reader)
	if change, settled = statics(); settled != change {
		t.Errorf("change %d was read, but settled is %d", change, settled)
	}
	if !reader.settled.has(change) {
		t.Error("the reader has forgotten what it saw settle")
	}
}

// TestReadMeetsChange: a read that was held up by a conditional write of others goes on.
func TestReadMeetsChange(t *testing.T) {
	behind, direct, _, next := faults(t)
	key := table.Key{Family: 's', ID: "k"}
	if applied, err := direct.Change(t.Context(), table.Change{Key: key, Set: []table.Cell{{Name: "a", Value: []byte("1")}}}); err != nil || !applied {
		t.Fatal(applied, err)
	}
	next("SELECT change FROM", cqlproxy.Contend)
	if contents, err := behind.Read(t.Context(), []table.Read{{Key: key}}); err != nil || len(contents[0].Guarded) != 1 {
		t.Errorf("%v, %v", contents, err)
	}
}

// TestLimitAmongDeleted: rows of deleted cells take no places.
func TestLimitAmongDeleted(t *testing.T) {
	tbl := open(t, prepare(t, testserver.Shared(t, "cassandra", 1).Endpoints, 1))
	key := table.Key{Family: 's', ID: "k"}
	var cells []table.Cell
	var names []string
	for i := range 100 {
		cells = append(cells, table.Cell{Name: fmt.Sprintf("%02d", i), Value: []byte("v")})
		names = append(names, cells[i].Name)
	}
	for _, c := range []table.Change{{Key: key, Set: cells}, {Key: key, Delete: names[1:97]}} {
		if applied, err := tbl.Change(t.Context(), c); err != nil || !applied {
			t.Fatal(applied, err)
		}
	}
	for limit, want := range map[int]int{1: 1, 2: 2, 3: 3, 4: 4, 5: 4, 200: 4} {
		contents, err := tbl.Read(t.Context(), []table.Read{{Key: key, Limit: limit}})
		if err != nil || len(contents[0].Guarded) != want {
			t.Errorf("limit %d: %v, %v; want %d cells", limit, contents, err, want)
		}
	}
}
