package raftstore

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store"
)

// job is a batch on its way through the log.
type job struct {
	entry ledger.Entry
	data  []byte // the encoded entry, once it has a number
	batch *store.Batch
	done  func(*store.Batch)
	code  quipu.Code
	since time.Time // when it got its number
	// lent: others may still read data when the batch has ended.
	lent bool
}

// outbox holds the batches of this node's incarnation that have a number and no
// end yet, in order. A number keeps its content: a batch is sent again, in
// order, to whoever leads now, until this node has applied it, however long and
// also when no caller waits any more. What is applied twice the ledger tells by
// the number.
type outbox struct {
	mu     sync.Mutex
	flying []*job
	// applying is the one that is being applied.
	applying *job
	number   uint64 // the last one given
	// lost: something was refused, dropped, or sent to a former leader.
	lost   bool
	sentAt time.Time
	pause  time.Duration // after which all is sent again without a reason

	distance distance
}

// distance tells whether the cluster is near: whether a batch comes back so soon
// that it is better to let the next one gather meanwhile. Each batch costs
// every member a write and some task switches, whatever it holds. Where the way is
// long, in time, callers would wait for a batch that is none of theirs.
//
// One batch that is back in time shows that the way is short. That others take longer
// shows nothing, since the machine may be busy, and large batches are work: only many
// small ones, one after the other, make a cluster distant.
type distance struct {
	near atomic.Bool
	late int // small batches since the last one in time
}

const (
	distantAfter = 100
	smallOps     = 100
)

// took notes the time that a batch took.
func (d *distance) took(t time.Duration, ops int, near time.Duration) {
	switch {
	case t < near:
		d.late = 0
		d.near.Store(true)
	case ops <= smallOps:
		if d.late++; d.late >= distantAfter {
			d.near.Store(false)
		}
	}
}

const (
	minResendPause = 500 * time.Millisecond
	maxResendPause = 4 * time.Second
	// nearResendPause is the first pause where one batch is under way at a time: no next
	// one shows that it was lost, and all others wait for it.
	nearResendPause = 100 * time.Millisecond
)

// firstPause is after which the batches are sent again for the first time.
func (o *outbox) firstPause() time.Duration {
	if o.distance.near.Load() {
		return nearResendPause
	}
	return minResendPause
}

// room is how many batches may get a number now: the ledger keeps the results of
// so many, from the oldest on that is under way.
func (o *outbox) room() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.flying) == 0 {
		return store.KeptResults
	}
	return store.KeptResults - int(o.number-o.flying[0].entry.Number) - 1
}

func (o *outbox) underWay() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.flying)
}

// next gives the job its number.
func (o *outbox) next(j *job) {
	o.mu.Lock()
	o.number++
	j.entry.Number = o.number
	o.mu.Unlock()
}

// add puts the job behind the others. Its entry is encoded: from now on it may be sent
// again, by anybody.
func (o *outbox) add(j *job, now time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	j.since = now
	if len(o.flying) == 0 {
		o.sentAt, o.pause = now, o.firstPause()
	}
	o.flying = append(o.flying, j)
}

// missed has all be sent again soon.
func (o *outbox) missed() {
	o.mu.Lock()
	o.lost = len(o.flying) > 0
	o.mu.Unlock()
}

// again returns the entries that are to be sent again now, in order.
func (o *outbox) again(now time.Time) (entries [][]byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.flying) == 0 || !o.lost && now.Sub(o.sentAt) < o.pause {
		return nil
	}
	if !o.lost {
		o.pause = min(2*o.pause, maxResendPause)
	}
	o.lost, o.sentAt = false, now
	for _, j := range o.flying {
		j.lent = true
		entries = append(entries, j.data)
	}
	return entries
}

// begin returns the batch with the number to who applies it, nil if it has ended. Until
// end or leave nobody else ends it.
func (o *outbox) begin(number uint64) *job {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, j := range o.flying {
		if j.entry.Number == number {
			o.applying = j
			return j
		}
	}
	return nil
}

// leave has the batch that begin returned wait on.
func (o *outbox) leave() {
	o.mu.Lock()
	o.applying = nil
	o.mu.Unlock()
}

// end takes a batch out.
func (o *outbox) end(j *job, now time.Time, near time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.applying = nil
	o.distance.took(now.Sub(j.since), j.batch.Ops, near)
	for i := range o.flying {
		if o.flying[i] == j {
			o.flying = append(o.flying[:i], o.flying[i+1:]...)
			break
		}
	}
	o.sentAt, o.pause = now, o.firstPause()
}

// drain takes all out but what is being applied.
func (o *outbox) drain() (all []*job) {
	o.mu.Lock()
	defer o.mu.Unlock()
	var rest []*job
	for _, j := range o.flying {
		if j == o.applying {
			rest = append(rest, j)
		} else {
			all = append(all, j)
		}
	}
	o.flying = rest
	return all
}
