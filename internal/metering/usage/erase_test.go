package usage

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

func (f *fixture) erase(subject string) error {
	return Erase(f.t.Context(), f, &f.cfg, tenant, subject)
}

func (f *fixture) mustErase(subject string) {
	f.t.Helper()
	if err := f.erase(subject); err != nil {
		f.t.Fatal(err)
	}
}

// expectNoTrace checks that no hidden name contains text, and that no erasure has left its progress.
func (f *fixture) expectNoTrace(text string) {
	f.t.Helper()
	err := metering.Scan(f.t.Context(), f, store.ListRequest{Target: store.ListHiddenNames, Tenant: tenant}, func(e *store.ListEntry) error {
		if strings.Contains(e.Name, text) || strings.HasSuffix(e.Name, progressSuffix) {
			return fmt.Errorf("the name %q remains", e.Name)
		}
		return nil
	})
	if err != nil {
		f.t.Error(err)
	}
}

const february = "2026-02-01T00:00:00Z,"

// newErasureFixture gives the subject "gone" and its neighbors in the order of names a sum of n each, in n hours.
func newErasureFixture(t *testing.T, n int) (f *fixture, events []Event) {
	f = newFixture(t, "UTC", noon)
	for i := range n {
		when := f.now().Add(-time.Duration(i) * 30 * day / time.Duration(n))
		for j, subject := range []string{"gon", "gone", "gond", "gonf"} {
			events = append(events, add(fmt.Sprint(i, "/", j), "c", "1", &when).of(subject))
		}
	}
	events = append(events, item("1", `s{k="v"}`, "x", at("2026-02-20T00:00:00Z")).of("gone"))
	f.acceptAll(events...)
	return f, events
}

// expectOthers checks that a report by subject has the neighbors' full sums, and nothing else.
func (f *fixture) expectOthers(n int) {
	f.t.Helper()
	for _, from := range []string{"2026-02-01T00:00:00Z", "2026-02-02T01:00:00Z"} {
		f.expectRows("name=c&by=subject&step=total&from="+from,
			fmt.Sprint(from, ",gon,", n), fmt.Sprint(from, ",gond,", n), fmt.Sprint(from, ",gonf,", n))
	}
}

func TestErase(t *testing.T) {
	f, events := newErasureFixture(t, 10)
	future := add("future", "d", "1", new(f.now().Add(time.Hour))).of("gone")
	f.acceptAll(future)
	f.mustClose("2026-03-01")
	f.advance(time.Minute)
	f.mustErase("gone")
	f.expectNoTrace("gone")
	f.expectOthers(10)
	f.expectRows("name=s&subject=gone")
	f.expectRows("name=c&step=total", february+"40")
	f.expectTotal("c", "40")

	f.expect(repeat(Duplicate, len(events)+1), append(events, future)...)
	f.expect("erased accepted", add("lost", "c", "1", at(noon)).of("gone"), add("lost", "c", "1", at(noon)).of("new"))
	f.expectNoTrace("gone")
	f.acceptAll(add("returns", "c", "5", nil).of("gone"))
	f.expectRows("name=c&subject=gone&step=total", february+"5")
	f.mustErase("gone")
	f.expectNoTrace("gone")
}

// TestEraseWithFaults fails each commit of an erasure in turn, before and after it is applied.
func TestEraseWithFaults(t *testing.T) {
	const n = 250
	for _, fault := range []memstore.Fault{memstore.FailBefore, memstore.LoseResult} {
		for commit := 0; ; commit++ {
			f, _ := newErasureFixture(t, n)
			left := commit
			f.beforeCommit = failAt(&left, fault)
			err := f.erase("gone")
			if left >= 0 {
				if err != nil || commit < 4 {
					t.Errorf("got %v after %d commits", err, commit)
				}
				break
			}
			begun := commit > 0 || fault == memstore.LoseResult
			if err == nil || errors.Is(err, quipu.ErrUnknown) != begun {
				t.Errorf("fault %d in commit %d: got %v", fault, commit, err)
			}
			if begun {
				f.expectOthers(n)
				f.expect("erased", add("during", "c", "1", new(f.now().Add(-time.Second))).of("gone"))
			} else {
				f.expectRows("name=c&subject=gone&step=total", fmt.Sprint(february, n))
			}
			f.mustErase("gone")
			f.expectNoTrace("gone")
			f.expectOthers(n)
		}
	}
}

// TestEraseContinues checks that repeated requests complete an erasure that needs more time than one request has.
func TestEraseContinues(t *testing.T) {
	f := newFixture(t, "UTC", noon)
	f.acceptAll(add("x", "c", "1", nil).of("gone"))
	// Another metric has many days, each of which takes two listings.
	for d := range 70 {
		rollup := metering.Rollup{Metric: "b", Kind: store.KindCounter, Step: metering.Hour, Parent: f.now().AddDate(0, 0, -d)}
		var ops []store.Op
		for i := range 201 {
			rollup.Subject = []string{"a", "z"}[i%2] + fmt.Sprint(i)
			ops = append(ops, store.Op{Kind: store.KindAdd, Tenant: tenant, Name: rollup.Name()})
		}
		if _, err := metering.Commit(t.Context(), f, ops); err != nil {
			t.Fatal(err)
		}
	}
	f.beforeList = func() error {
		if f.listings.Load() > 105 {
			return quipu.ErrDeadline
		}
		return nil
	}
	if err := f.erase("gone"); !errors.Is(err, quipu.ErrUnknown) {
		t.Fatalf("got %v, want ErrUnknown", err)
	}
	f.expect("erased", add("during", "c", "1", nil).of("gone"))
	f.listings.Store(0)
	f.mustErase("gone")
	f.beforeList = nil
	f.expectNoTrace("gone")
}

func TestEraseBeforeCommitOfEvent(t *testing.T) {
	f, _ := newErasureFixture(t, 10)
	f.beforeCommit = f.once(func() {
		f.advance(time.Second)
		f.mustErase("gone")
	})
	f.expect("erased", add("slow", "c", "1", at(noon)).of("gone"))
	f.expectNoTrace("gone")
}

// TestDelayedErase stalls an erasure until another request has completed it, and the subject has a new event.
func TestDelayedErase(t *testing.T) {
	f, _ := newErasureFixture(t, 10)
	f.beforeCommit = f.once(func() { // skips the commit that begins the erasure
		f.beforeCommit = f.once(func() {
			f.mustErase("gone")
			f.acceptAll(add("returns", "c", "5", nil).of("gone"))
		})
	})
	f.mustErase("gone")
	f.expectRows("name=c&subject=gone&step=hour", noon+",5")
	f.expectRows("name=c&subject=gone&step=total", february+"5")
}

// TestEraseDuringReport erases a subject before each listing of a report in turn. No part of its sum may remain.
func TestEraseDuringReport(t *testing.T) {
	for listing := 0; listing < 4; listing++ {
		f, _ := newErasureFixture(t, 10)
		f.listings.Store(0)
		f.beforeList = func() error {
			if f.listings.Load() == int64(listing) {
				f.beforeList = nil
				f.mustErase("gone")
			}
			return nil
		}
		f.expectRows("name=c&subject=gone&step=total")
	}
}

// TestEraseBeforeFirstEvent checks that a later backfill does not restore the subject.
func TestEraseBeforeFirstEvent(t *testing.T) {
	f := newFixture(t, "UTC", noon)
	f.mustErase("gone")
	f.expect("erased accepted", add("1", "c", "1", at("2026-02-20T00:00:00Z")).of("gone"), add("2", "c", "2", nil).of("ann"))
	f.expectRows("name=c&subject=gone")
}
