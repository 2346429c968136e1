package tablestore

import (
	"reflect"
	"testing"
	"time"
)

// TestEmptyLanes: lanes are used again, and hold on to nothing meanwhile: a part belongs to a whole batch.
func TestEmptyLanes(t *testing.T) {
	l := lanes{patience: time.Minute, busy: make(map[uint64]*lane)}
	a, b, c := &part{shared: true}, &part{shared: true}, &part{}
	for range 2 {
		if ready, refused := l.enter([]*part{a, b, c}, time.Now()); len(ready) != 2 || refused != nil {
			t.Fatalf("%d run, %d are refused", len(ready), len(refused))
		}
		if next := l.leave([]*part{a, b}, time.Now()); len(next) != 1 || next[0] != c {
			t.Fatalf("then %d run", len(next))
		}
		l.leave([]*part{c}, time.Now())
		if len(l.busy) != 0 || len(l.free) != 1 || !reflect.DeepEqual(l.free[0], new(lane)) {
			t.Errorf("%d lanes are busy; empty ones: %+v", len(l.busy), l.free)
		}
	}
}
