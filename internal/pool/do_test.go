package pool_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// deferringStore defers the first call of the first batches, and replies to a call with its input.
type deferringStore struct {
	*memstore.Store
	deferrals int
}

func (s *deferringStore) Evaluate(dst []byte, _ string, call *store.Call, _ store.Tx) ([]byte, bool) {
	return append(dst, call.Input...), true
}

func (s *deferringStore) Submit(b *store.Batch, done func(*store.Batch)) {
	s.Store.Submit(b, func(b *store.Batch) {
		if s.deferrals > 0 {
			s.deferrals--
			b.Results[0].Code, b.Results[0].Reply = store.CodeDeferred, ""
		}
		done(b)
	})
}

func TestCallIsSubmittedAgain(t *testing.T) {
	s := &deferringStore{deferrals: 2}
	s.Store = memstore.New(memstore.Config{Evaluator: s})
	p, err := pool.New(pool.Config{Store: s})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	inputs := []string{"deferred", "not deferred"}
	results, replies := p.Call(t.Context(), deferrableCalls(inputs))
	if results[0].Code != quipu.CodeOK || !slices.Equal(replies, inputs) || s.deferrals != 0 {
		t.Errorf("got %v and %q with %d deferrals left, want the inputs after both", results[0].Code, replies, s.deferrals)
	}
	if results[1].Revision > results[0].Revision {
		t.Error("the call that was not deferred was submitted again")
	}
}

func deferrableCalls(inputs []string) (ops []store.Op) {
	for _, input := range inputs {
		op, call := store.Op{Kind: store.KindCall, Tenant: "t"}, store.Call{Input: input, Deferrable: true}
		store.SetPayload(&op, string(call.Append(nil)))
		ops = append(ops, op)
	}
	return ops
}

// TestCallsInSeveralCommits checks the outcomes of calls that do not fit in one entry, with a fault in the second commit.
func TestCallsInSeveralCommits(t *testing.T) {
	for fault, want := range map[memstore.Fault]string{
		memstore.NoFault: "ok ok ok", memstore.FailBefore: "ok not-ready not-ready", memstore.LoseResult: "ok unknown deadline",
	} {
		commits := 0
		failSecond := func(*store.Batch) memstore.Fault {
			if commits++; commits == 2 {
				return fault
			}
			return memstore.NoFault
		}
		s := memstore.New(memstore.Config{Evaluator: new(deferringStore), Fault: failSecond})
		p, err := pool.New(pool.Config{Store: s, EntryBytes: 256 << 10})
		if err != nil {
			t.Fatal(err)
		}
		results, _ := p.Call(t.Context(), deferrableCalls(slices.Repeat([]string{strings.Repeat("x", 100<<10)}, 3)))
		p.Close()
		if got := fmt.Sprint(results[0].Code, results[1].Code, results[2].Code); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
