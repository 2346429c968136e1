package strict

import (
	"testing"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestPosted: an operation that belongs to an entry of a journal is carried out once,
// through whatever node, also when later entries were posted since; and one that was refused is
// never carried out.
func TestPosted(t *testing.T) {
	db := memtable.New()
	one, other := New(db, Config{}), New(db.Share(), Config{})
	absent := quipu.Options{If: quipu.Precondition{Kind: quipu.IfAbsent}}
	for _, s := range []struct {
		what     string
		by       *Counters
		number   uint64
		op       quipu.Op
		code     quipu.Code
		replayed bool
		after    int64
	}{
		{"first", one, 1, add(5, absent), quipu.CodeOK, false, 5},
		{"again, elsewhere", other, 1, add(5, absent), quipu.CodeOK, true, 5},
		{"refused", one, 2, add(7, absent), quipu.CodePrecondition, false, 5},
		{"refused, elsewhere", other, 2, add(7, quipu.Options{}), quipu.CodePrecondition, true, 5},
		{"the next", other, 3, add(10, quipu.Options{}), quipu.CodeOK, false, 15},
		{"the next again", one, 3, add(10, quipu.Options{}), quipu.CodeOK, true, 15},
		{"the first, long after", one, 1, add(5, absent), quipu.CodeUnknown, true, 0},
	} {
		r := s.by.Post(t.Context(), name, s.op, registry.PostingTo(registry.NewName("t", "leader"), s.number))
		if r.Code != s.code || r.Replayed != s.replayed || r.Value != s.after {
			t.Errorf("%s: %+v", s.what, r)
		}
	}
	if r := read(t, other); r.Value != 15 {
		t.Errorf("%+v", r)
	}
}
