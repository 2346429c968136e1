package journal

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

var leader = registry.NewName("t", "leader")

// entry has so many operations, the first under a precondition.
func entry(n int) []quipu.Op {
	ops := make([]quipu.Op, n)
	for i := range ops {
		ops[i] = quipu.Op{Kind: quipu.KindAdd, Tenant: leader.Tenant(), Name: strings.Repeat("n", 400) + fmt.Sprint(i), Value: int64(-i)}
	}
	ops[0].Options = &quipu.Options{If: quipu.Precondition{Kind: quipu.IfRevision, Revision: math.MaxUint64}}
	ops[n-1].Kind, ops[n-1].Item = quipu.KindAddItem, "item"
	return ops
}

// TestEntries: an entry is read as it was written, however large, until it is closed; and of
// two who write behind the same one, one is told so.
func TestEntries(t *testing.T) {
	db := memtable.New()
	one, other := New(db, time.Now), New(db.Share(), time.Now)
	last, err := one.Last(t.Context(), leader)
	if err != nil || last.Open() || last.Number != 0 {
		t.Fatalf("%+v, %v", last, err)
	}
	for number, size := range []int{2, 9000, 1, 300} {
		written, err := one.Write(t.Context(), last, entry(size))
		if err != nil || written.Number <= last.Number {
			t.Fatal(written, err)
		}
		if _, err := other.Write(t.Context(), last, entry(1)); !errors.Is(err, guard.ErrMoved) {
			t.Errorf("a second entry behind the same one: %v", err)
		}
		read, err := other.Last(t.Context(), leader)
		if err != nil || !read.Is(written) || read.Number != written.Number || !reflect.DeepEqual(read.Ops, entry(size)) {
			t.Fatalf("entry %d of %d operations is read as %d with %d, %v", number+1, size, read.Number, len(read.Ops), err)
		}
		if err := other.Close(t.Context(), read); err != nil {
			t.Fatal(err)
		}
		if err := one.Close(t.Context(), written); !errors.Is(err, guard.ErrMoved) {
			t.Errorf("closed twice: %v", err)
		}
		if last, err = one.Last(t.Context(), leader); err != nil || last.Open() || last.Number != written.Number {
			t.Fatalf("%+v, %v", last, err)
		}
	}
}

func FuzzOps(f *testing.F) {
	f.Add(encodeOps(entry(3)))
	f.Add(encodeOps(entry(1)))
	f.Fuzz(func(t *testing.T, text []byte) {
		ops, err := decodeOps(leader.Tenant(), text)
		if err != nil {
			return
		}
		if again, err := decodeOps(leader.Tenant(), encodeOps(ops)); err != nil || !reflect.DeepEqual(again, ops) {
			t.Fatalf("%+v is read as %+v, %v", ops, again, err)
		}
	})
}
