package spread

import (
	"testing"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
)

// TestPosted: an operation that belongs to an entry of a journal is carried out once,
// through whatever node, also when later entries were posted since; and one that was refused is
// never carried out.
func TestPosted(t *testing.T) {
	inCluster(t, func(c *cluster) {
		one, other := c.start("n1", Config{}), c.start("n2", Config{})
		leader := named("leader")
		always, absent := quipu.Precondition{}, quipu.Precondition{Kind: quipu.IfAbsent}
		for _, s := range []struct {
			what     string
			by       *node
			number   uint64
			add      int64
			when     quipu.Precondition
			code     quipu.Code
			replayed bool
			after    int64
		}{
			{"first", one, 1, 5, absent, quipu.CodeOK, false, 5},
			{"again, elsewhere", other, 1, 5, absent, quipu.CodeOK, true, 5},
			{"refused", one, 2, 7, absent, quipu.CodePrecondition, false, 5},
			{"refused, elsewhere", other, 2, 7, always, quipu.CodePrecondition, true, 5},
			{"the next", other, 3, 10, always, quipu.CodeOK, false, 15},
			{"the next again", one, 3, 10, always, quipu.CodeOK, true, 15},
			{"the first, long after", one, 1, 5, absent, quipu.CodeUnknown, true, 0},
		} {
			op := add("n", s.add)
			op.If, op.Posting = s.when, registry.PostingTo(leader, s.number)
			if a := s.by.do(op); a.Code != s.code || a.Replayed != s.replayed || a.After.Sum != Int(s.after) {
				t.Errorf("%s: %+v", s.what, a)
			}
		}
		other.expect("n", 15)
	})
}
