package tablestore

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestReadBehindRefusedID: a read that comes in a batch behind an operation whose request id is too old,
// perhaps another caller's, is told how the name stands.
func TestReadBehindRefusedID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		s := open(t, db.Share(), "n1")
		old, item := add("a", 1), op(quipu.KindAddItem, "s")
		old.Options, item.Item = &quipu.Options{ID: quipu.NewIDSource(nil).Next()}, "x"
		do(t, s, add("a", 5), item)
		time.Sleep(25 * time.Hour)
		r := do(t, s, old, op(quipu.KindGet, "a"))
		if r[0].Code != quipu.CodeIDExpired || r[1].Code != quipu.CodeOK || !r[1].Existed || r[1].Value != 5 {
			t.Errorf("a counter: %+v", r)
		}
		old.Name = "s"
		r = do(t, open(t, db.Share(), "n2"), old, op(quipu.KindCount, "s")) // a node that has not heard of the set
		if r[0].Code != quipu.CodeWrongKind || r[1].Code != quipu.CodeOK || r[1].Value != 1 {
			t.Errorf("a set: %+v", r)
		}
	})
}
