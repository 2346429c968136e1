package usage

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// A member is one call of Sharer.Record.
type member struct {
	events []Event
	cancel context.CancelFunc

	statuses []Status
	err      error
}

// recordTogether runs a scenario with new fixtures until all of its members have shared one request, which depends on
// the scheduler. prepare returns the members, and may set f.beforeCommit.
func recordTogether(t *testing.T, prepare func(*fixture) []*member) (*fixture, []*member) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // a yield then runs the other members
	for range 100 {
		f := newFixture(t, "UTC", noon)
		f.acceptAll(add("first", "other", "1", nil))
		members := prepare(f)
		sharer := NewSharer(f.recorder, f.recorder.backend)
		state := &sharingTenant{calls: 1} // as if another call were in progress
		sharer.tenants[tenant] = state

		// A request starts by looking at the cache. The first has all members if they have joined, and no other is open.
		var firstRead sync.Once
		var together bool
		f.recorder.cache.now = func() time.Time {
			firstRead.Do(func() {
				sharer.mu.Lock()
				defer sharer.mu.Unlock()
				together = state.calls == 1+len(members) && state.open == nil
			})
			return time.Time{}
		}
		var calls sync.WaitGroup
		for _, m := range members {
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			m.cancel = cancel
			calls.Go(func() { m.statuses, m.err = sharer.Record(ctx, tenant, m.events) })
		}
		calls.Wait()
		if together {
			return f, members
		}
	}
	t.Fatal("the members never shared a request")
	return nil, nil
}

func newMembers(n int) (members []*member) {
	for i := range n {
		members = append(members, &member{events: []Event{add(fmt.Sprint(i), "c", "1", nil)}})
	}
	return members
}

func (m *member) expect(t *testing.T, want string) {
	t.Helper()
	if m.err != nil || fmt.Sprint(m.statuses) != "["+want+"]" {
		t.Errorf("got %v, %v; want [%s]", m.statuses, m.err, want)
	}
}

func TestSharedRequestIsOneCommit(t *testing.T) {
	var commits int
	f, members := recordTogether(t, func(f *fixture) []*member {
		f.acceptAll(add("earlier", "c", "1", nil))
		commits = 0
		f.beforeCommit = func() memstore.Fault {
			commits++
			return memstore.NoFault
		}
		return newMembers(5)
	})
	for _, m := range members {
		m.expect(t, "accepted")
	}
	if commits != 1 {
		t.Errorf("got %d commits, want 1", commits)
	}
	f.expectTotal("c", "6")
}

func TestMembersGetTheirOwnStatuses(t *testing.T) {
	f, members := recordTogether(t, func(f *fixture) []*member {
		f.acceptAll(add("old", "c", "1", nil))
		return []*member{
			{events: []Event{add("a", "c", "10", nil), item("b", "c", "x", nil)}},
			{events: []Event{add("old", "c", "1", nil)}},
			{events: []Event{add("old", "c", "2", nil), add("c", "c", "100", at("2020-01-01T00:00:00Z"))}},
			{events: []Event{add("d", "c", "1000", nil)}},
		}
	})
	for i, want := range []string{"accepted wrong-kind", "duplicate", "conflict too-old", "accepted"} {
		members[i].expect(t, want)
	}
	f.expectTotal("c", "1011")
}

// TestDisconnectsDuringSharedRequest cancels all members, because any of them may be the one that runs the request.
func TestDisconnectsDuringSharedRequest(t *testing.T) {
	f, members := recordTogether(t, func(f *fixture) []*member {
		members := newMembers(5)
		var once sync.Once
		f.beforeRead = func() {
			once.Do(func() {
				for _, m := range members {
					m.cancel()
				}
			})
		}
		return members
	})
	for _, m := range members {
		m.expect(t, "accepted")
	}
	f.expectTotal("c", "5")
}

func TestSharedRequestHasLatestDeadline(t *testing.T) {
	now := time.Now()
	r := sharedRequest{deadline: now}
	r.add(nil, now.Add(time.Hour))
	r.add(nil, now.Add(time.Minute))
	if want := now.Add(time.Hour); !r.deadline.Equal(want) {
		t.Errorf("got the deadline %v, want %v", r.deadline, want)
	}
}

// TestSharedCommitFails includes a member that repeats another's event, which is no duplicate until that one counts.
func TestSharedCommitFails(t *testing.T) {
	for _, fault := range []memstore.Fault{memstore.FailBefore, memstore.LoseResult} {
		f, members := recordTogether(t, func(f *fixture) []*member {
			f.acceptAll(add("earlier", "c", "0", nil))
			var mu sync.Mutex
			next := fault
			f.beforeCommit = func() memstore.Fault {
				mu.Lock()
				defer mu.Unlock()
				defer func() { next = memstore.NoFault }()
				return next
			}
			return slices.Concat(newMembers(3), newMembers(1))
		})
		var accepted int
		for _, m := range members {
			switch {
			case fault == memstore.LoseResult && !errors.Is(m.err, quipu.ErrUnknown):
				t.Errorf("after a lost result: got %v, %v; want an unknown outcome", m.statuses, m.err)
			case fault == memstore.FailBefore && m.err != nil:
				t.Errorf("a member that continued alone failed: %v", m.err)
			case slices.Contains(m.statuses, Accepted):
				accepted++
			}
		}
		if fault == memstore.FailBefore && accepted != 3 {
			t.Errorf("got %d accepted events, want 3", accepted)
		}
		f.expectTotal("c", "3")
	}
}

// unreadableName is a backend that fails each read of one name.
type unreadableName struct {
	*fixture
	name string
}

func (b unreadableName) Read(ctx context.Context, ops []store.Op, results []store.Result) error {
	if slices.ContainsFunc(ops, func(op store.Op) bool { return op.Name == b.name }) {
		return quipu.ErrNoMajority
	}
	return b.fixture.Read(ctx, ops, results)
}

// TestUnprovenRejection fails the proof that an event was never counted. The status Closed would tell its sender to
// send it again with another time.
func TestUnprovenRejection(t *testing.T) {
	late := add("late", "c", "1", at("2026-03-09T12:00:00Z"))
	_, members := recordTogether(t, func(f *fixture) []*member {
		f.mustClose("2026-03-10T00:00:00Z")
		key := metricDay{late.metric(), late.Time.Truncate(day).UnixMilli()}
		f.recorder.backend = unreadableName{f, key.ofRejections().deadlineName()}
		return append(newMembers(1), &member{events: []Event{late}})
	})
	members[0].expect(t, "accepted")
	if m := members[1]; !errors.Is(m.err, quipu.ErrNoMajority) {
		t.Errorf("got %v, %v; want the error of the read", m.statuses, m.err)
	}
}
