package tablestore

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// silent is a table of which some partitions give no answer while it is on: a call ends
// with its deadline then, and tells of the others.
type silent struct {
	table.Table
	on atomic.Bool
}

func (s *silent) Write(ctx context.Context, writes []table.Write) []error {
	errs := make([]error, len(writes))
	wait := false
	for i := range writes {
		if s.on.Load() && strings.HasPrefix(writes[i].Key.ID, quipu.NodeTenant) {
			errs[i], wait = table.ErrUnknown, true
		} else if err := s.Table.Write(ctx, writes[i:i+1]); err != nil {
			errs[i] = err[0]
		}
	}
	if wait {
		<-ctx.Done()
	}
	return errs
}

// silentList gives no answer where the tenant of the node's own counters is listed.
type silentList struct{ table.Table }

func (s *silentList) Write(ctx context.Context, writes []table.Write) []error {
	if slices.ContainsFunc(writes, func(w table.Write) bool { return w.Key == partition("", partitionOf(quipu.NodeTenant)) }) {
		<-ctx.Done()
		return slices.Repeat([]error{table.ErrUnknown}, len(writes))
	}
	return s.Table.Write(ctx, writes)
}

// TestOwnTenantAway: a node that starts while its own counters' tenant can't be listed serves
// all others.
func TestOwnTenantAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openWith(t, &silentList{memtable.New()}, Config{Node: "n1", Deadline: 5 * time.Second})
		own := add("n1/operations", 1)
		own.Tenant = quipu.NodeTenant
		for range 3 {
			began := time.Now()
			if r := do(t, s, add("a", 1), own); r[0].Code != quipu.CodeOK || r[1].Code != quipu.CodeBusy || time.Since(began) > 2*ownDeadline {
				t.Errorf("%+v after %v", r, time.Since(began))
			}
		}
	})
}

// TestOwnCountersTried: while the node's own counters are tried again, others' operations that
// come with more of them don't wait.
func TestOwnCountersTried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &silent{Table: memtable.New()}
		s := openWith(t, db, Config{Node: "n1", Deadline: 5 * time.Second})
		own := add("n1/operations", 1)
		own.Tenant = quipu.NodeTenant
		do(t, s, add("a", 1), own)
		db.on.Store(true)
		do(t, s, add("a", 1), own)
		time.Sleep(2 * ownPause)
		_, tried := submit(s, add("a", 1), own)
		time.Sleep(ownDeadline / 5)
		began := time.Now()
		if r := do(t, s, add("b", 1), own); r[0].Code != quipu.CodeOK || time.Since(began) > ownDeadline {
			t.Errorf("%+v after %v", r[0], time.Since(began))
		}
		<-tried
	})
}

// TestOwnCountersAway: while the node's own counters can't be reached, others' operations
// that they ride with don't wait for them, but for the first and one a second for a moment.
func TestOwnCountersAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &silent{Table: memtable.New()}
		s := openWith(t, db, Config{Node: "n1", Deadline: 5 * time.Second})
		own := add("n1/operations", 1)
		own.Tenant = quipu.NodeTenant
		both := func() (took time.Duration, code quipu.Code) {
			t.Helper()
			began := time.Now()
			r := do(t, s, add("a", 1), own)
			if r[0].Code != quipu.CodeOK {
				t.Errorf("%+v", r[0])
			}
			return time.Since(began), r[1].Code
		}
		if took, code := both(); code != quipu.CodeOK || took > time.Second {
			t.Fatalf("%v after %v", code, took)
		}
		db.on.Store(true)
		both()
		for range 5 {
			total := time.Duration(0)
			for range 100 {
				took, _ := both()
				total += took
			}
			if total > 2*ownDeadline {
				t.Errorf("a hundred batches took %v", total)
			}
			time.Sleep(ownPause)
		}
		db.on.Store(false)
		if _, code := both(); code != quipu.CodeOK || s.own.apart.Load() {
			t.Errorf("when they are back: %v", code)
		}
		if v := value(t, s, "a"); v != 503 {
			t.Errorf("a is %d, want 503", v)
		}
	})
}

// TestOwnCountersNew: the node's own counters are counted when they can be reached, also if they never could since it
// has started.
func TestOwnCountersNew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &silent{Table: memtable.New()}
		db.on.Store(true)
		s := openWith(t, db, Config{Node: "n1", Deadline: 5 * time.Second})
		own := add("n1/operations", 1)
		own.Tenant = quipu.NodeTenant
		do(t, s, add("a", 1), own)
		db.on.Store(false)
		for range 3 {
			time.Sleep(2 * ownPause)
			do(t, s, add("a", 1), own)
		}
		if s.own.apart.Load() {
			t.Error("they are not counted")
		}
	})
}
