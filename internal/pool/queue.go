package pool

import (
	"cmp"
	"container/heap"
	"slices"
)

// fairQueue orders submissions by self-clocked fair queuing (S. J. Golestani, "A self-clocked fair
// queueing scheme for broadband applications", INFOCOM 1994).
//
// Each flow is a FIFO queue. Its first submission has a finish tag: the virtual time at which it became
// first, plus its size in bytes. The smallest tag is dequeued next and becomes the virtual time. Flows
// with a backlog therefore get equal shares of the bytes, and a small submission of an idle flow
// overtakes the large submissions of all other flows. Unlike deficit round robin, this needs no quantum,
// which would have to suit sizes from 50 bytes to 4 MiB.
//
// An empty flow needs no state, so memory is bounded by the peak number of queued submissions, not by the
// number of tenants. The zero value is an empty queue.
type fairQueue struct {
	flows       map[flowID]*flow // only looked up, so that the order is deterministic
	byFinish    flowHeap
	free        []*flow
	virtualTime uint64
	tagged      uint64 // number of finish tags assigned
	length      int
}

// flowID identifies a flow. It is the hash of a tenant, or sharedFlow.
type flowID uint64

// sharedFlow holds all submissions that span several tenants. If such a submission joined the flow of one
// of its tenants, a client could choose a new flow for each submission, or fill another tenant's flow.
const sharedFlow flowID = 0

// flow is a non-empty list of submissions, linked through Submission.prev and Submission.next.
type flow struct {
	first, last *Submission
	requeued    *Submission // where the next requeue may start its search, or nil
	bytes       int
	finish      uint64 // finish tag of first
	serial      uint64 // orders equal finish tags by age
	index       int    // in fairQueue.byFinish
}

func (q *fairQueue) empty() bool { return q.length == 0 }

func (q *fairQueue) len() int { return q.length }

// front returns the next submission, or nil if the queue is empty.
func (q *fairQueue) front() *Submission {
	if q.empty() {
		return nil
	}
	return q.byFinish[0].first
}

func (q *fairQueue) push(s *Submission) {
	q.length++
	if f := q.flows[s.flow]; f != nil {
		s.prev, f.last.next, f.last = f.last, s, s
		f.bytes += s.bytes
		return
	}
	var f *flow
	if n := len(q.free); n > 0 {
		f, q.free = q.free[n-1], q.free[:n-1]
	} else {
		f = new(flow)
	}
	if q.flows == nil {
		q.flows = make(map[flowID]*flow)
	}
	*f = flow{first: s, last: s, bytes: s.bytes}
	q.flows[s.flow] = f
	q.tag(f)
	heap.Push(&q.byFinish, f)
}

// requeue is like push, but inserts s before the submissions of its flow that arrived later. If s becomes
// the first, it takes over the flow's finish tag. Requeuing in arrival order takes linear time in total.
func (q *fairQueue) requeue(s *Submission) {
	f := q.flows[s.flow]
	if f == nil || f.last.arrival < s.arrival {
		q.push(s)
		return
	}
	next := f.first
	if f.requeued != nil && f.requeued.arrival < s.arrival {
		next = f.requeued
	}
	for next.arrival < s.arrival {
		next = next.next
	}
	if s.prev, s.next = next.prev, next; s.prev != nil {
		s.prev.next = s
	} else {
		f.first = s
	}
	next.prev, f.requeued = s, s
	q.length++
	f.bytes += s.bytes
}

// tag assigns the finish tag of f's first submission.
func (q *fairQueue) tag(f *flow) {
	q.tagged++
	f.finish, f.serial = q.virtualTime+uint64(f.first.bytes), q.tagged
}

// commitToFront advances the virtual time to the front submission, so that no later submission can
// overtake it. The queue must not be empty.
func (q *fairQueue) commitToFront() { q.virtualTime = q.byFinish[0].finish }

// pop removes the front submission. The queue must not be empty.
func (q *fairQueue) pop() {
	q.commitToFront()
	f := q.byFinish[0]
	q.remove(f, f.first)
}

// remove removes s from its flow f.
func (q *fairQueue) remove(f *flow, s *Submission) {
	q.length--
	f.bytes -= s.bytes
	if f.requeued == s {
		f.requeued = nil
	}
	prev, next := s.prev, s.next
	s.prev, s.next = nil, nil
	if next != nil {
		next.prev = prev
	} else {
		f.last = prev
	}
	if prev != nil {
		prev.next = next
		return
	}
	if f.first = next; next != nil {
		q.tag(f)
		heap.Fix(&q.byFinish, f.index)
		return
	}
	heap.Remove(&q.byFinish, f.index)
	delete(q.flows, s.flow)
	q.free = append(q.free, f)
}

// removeIf removes the submissions for which match returns true and appends them to out.
func (q *fairQueue) removeIf(match func(*Submission) bool, out []*Submission) []*Submission {
	start := len(out)
	for _, f := range q.byFinish {
		for s := f.first; s != nil; s = s.next {
			if match(s) {
				out = append(out, s)
			}
		}
	}
	for _, s := range out[start:] {
		q.remove(q.flows[s.flow], s)
	}
	return out
}

// flowBytes returns the total size of a flow's submissions.
func (q *fairQueue) flowBytes(id flowID) int {
	if f := q.flows[id]; f != nil {
		return f.bytes
	}
	return 0
}

// longestFlow returns the flow with the most bytes, or nil if the queue is empty.
func (q *fairQueue) longestFlow() *flow {
	if q.empty() {
		return nil
	}
	return slices.MaxFunc(q.byFinish, func(a, b *flow) int { return cmp.Compare(a.bytes, b.bytes) })
}

// flowHeap implements heap.Interface.
type flowHeap []*flow

func (h flowHeap) Len() int { return len(h) }

func (h flowHeap) Less(i, j int) bool {
	return h[i].finish < h[j].finish || h[i].finish == h[j].finish && h[i].serial < h[j].serial
}

func (h flowHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *flowHeap) Push(x any) {
	f := x.(*flow)
	f.index = len(*h)
	*h = append(*h, f)
}

func (h *flowHeap) Pop() any {
	last := len(*h) - 1
	f := (*h)[last]
	*h = (*h)[:last]
	return f
}
