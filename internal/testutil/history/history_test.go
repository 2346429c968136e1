package history

import (
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

const checkTimeout = 20 * time.Second

func add(name string, delta int64) store.Op {
	return store.Op{Kind: store.OpAdd, Tenant: quipu.DefaultTenant, Name: name, Value: quipu.Int(delta)}
}

func get(name string) store.Op {
	return store.Op{Kind: store.OpGet, Tenant: quipu.DefaultTenant, Name: name}
}

func item(kind store.Kind, id string) store.Op {
	return store.Op{Kind: kind, Tenant: quipu.DefaultTenant, Name: "s", Member: id}
}

func returns(value int64) store.Result { return store.Result{Value: quipu.Int(value)} }

func found(value int64) store.Result {
	return store.Result{Value: quipu.Int(value), MemberExisted: true}
}

// event is one call in a hand-written history. begin and end are logical times. If end is 0, the call
// never returns.
type event struct {
	begin, end int
	op         store.Op
	result     store.Result
}

func record(events []event) *Recorder {
	r := &Recorder{}
	calls := make([]*Call, len(events))
	last := 0
	for _, e := range events {
		last = max(last, e.begin, e.end)
	}
	for at := range last + 1 {
		for i, e := range events {
			if e.begin == at {
				calls[i] = r.Invoke(i, e.op)
			}
		}
		for i, e := range events {
			if e.end == at && e.end > 0 {
				calls[i].Return(e.result)
			}
		}
	}
	return r
}

// TestCheck checks that Check accepts linearizable histories and rejects anomalies such as lost or
// duplicated increments.
func TestCheck(t *testing.T) {
	unknown := store.Result{Code: quipu.CodeUnknown}
	busy := store.Result{Code: quipu.CodeBusy}
	inc, read, addItem := add("c", 1), get("c"), item(store.OpAddItem, "i")
	bounded := add("c", 1)
	bounded.Options = &store.Options{Upper: new(quipu.Int(1))}
	for _, c := range []struct {
		name         string
		events       []event
		linearizable bool
	}{
		{"sequential adds", []event{{1, 2, inc, returns(1)}, {3, 4, inc, returns(2)}, {5, 6, read, returns(2)}}, true},
		{"concurrent adds", []event{{1, 4, inc, returns(2)}, {2, 3, inc, returns(1)}, {5, 6, read, returns(2)}}, true},
		{"lost add seen by the next add", []event{{1, 2, inc, returns(1)}, {3, 4, inc, returns(1)}}, false},
		{
			"lost add seen by a read",
			[]event{{1, 2, inc, returns(1)}, {3, 4, inc, returns(2)}, {5, 6, read, returns(1)}}, false,
		},
		{"duplicated add seen in its result", []event{{1, 2, inc, returns(2)}}, false},
		{"duplicated add seen by a read", []event{{1, 2, inc, returns(1)}, {3, 4, read, returns(2)}}, false},
		{"concurrent adds return the same value", []event{{1, 4, inc, returns(1)}, {2, 3, inc, returns(1)}}, false},
		{"stale read", []event{{1, 2, inc, returns(1)}, {3, 4, read, returns(0)}}, false},
		{"non-monotonic reads", []event{{1, 9, inc, returns(1)}, {2, 3, read, returns(1)}, {4, 5, read, returns(0)}}, false},
		{"unknown, applied", []event{{1, 2, inc, unknown}, {3, 4, read, returns(1)}}, true},
		{"unknown, not applied", []event{{1, 2, inc, unknown}, {3, 4, read, returns(0)}}, true},
		{"unknown, applied late", []event{{1, 2, inc, unknown}, {3, 4, read, returns(0)}, {5, 6, read, returns(1)}}, true},
		{"unknown, rolled back", []event{{1, 2, inc, unknown}, {3, 4, read, returns(1)}, {5, 6, read, returns(0)}}, false},
		{"unknown, applied twice", []event{{1, 0, inc, unknown}, {3, 4, read, returns(2)}}, false},
		{"unknown, applied before it was sent", []event{{1, 2, read, returns(1)}, {3, 0, inc, unknown}}, false},
		{"rejected add has no effect", []event{{1, 2, inc, busy}, {3, 4, read, returns(0)}}, true},
		{"rejected add has an effect", []event{{1, 2, inc, busy}, {3, 4, read, returns(1)}}, false},
		{"bound enforced", []event{
			{1, 2, bounded, returns(1)}, {3, 4, bounded, store.Result{Code: quipu.CodeOutOfBounds, Value: quipu.Int(1)}},
		}, true},
		{"bound exceeded", []event{{1, 2, bounded, returns(1)}, {3, 4, bounded, returns(2)}}, false},
		{"rejected below the bound", []event{{1, 2, bounded, store.Result{Code: quipu.CodeOutOfBounds}}}, false},
		{"item added twice and removed", []event{
			{1, 2, addItem, returns(1)}, {3, 4, addItem, found(1)}, {5, 6, item(store.OpRemoveItem, "i"), found(0)},
		}, true},
		{"item reported as new twice", []event{{1, 4, addItem, returns(1)}, {2, 3, addItem, returns(1)}}, false},
		{"lost item", []event{{1, 2, addItem, returns(1)}, {3, 4, item(store.OpCount, ""), returns(0)}}, false},
		{"counters are independent", []event{{1, 2, inc, returns(1)}, {3, 4, add("d", 1), returns(1)}}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			if err := record(c.events).Check(checkTimeout); (err == nil) != c.linearizable {
				t.Errorf("Check: got error %v, want linearizable = %v", err, c.linearizable)
			}
		})
	}
}

// TestCheckSum checks that adds with an unknown outcome widen the valid range and rejected adds do
// not.
func TestCheckSum(t *testing.T) {
	r := record([]event{
		{1, 2, add("c", 5), returns(5)}, {3, 0, add("c", 2), store.Result{}}, {4, 0, add("c", -1), store.Result{}},
		{5, 6, add("c", 100), store.Result{Code: quipu.CodeBusy}}, {7, 8, add("d", 7), returns(7)},
	})
	for value, valid := range map[int64]bool{3: false, 4: true, 5: true, 7: true, 8: false} {
		if err := r.CheckSum("c", value); (err == nil) != valid {
			t.Errorf("CheckSum(%d): got error %v, want valid = %v", value, err, valid)
		}
	}
}
