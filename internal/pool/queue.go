package pool

import "time"

// queue is a slice-backed FIFO queue of submissions.
type queue struct {
	items []queueEntry
	head  int
}

// queueEntry holds a copy of the deadline, so that the expirer's scan reads memory sequentially.
type queueEntry struct {
	s        *Submission
	deadline time.Duration
}

func (q *queue) empty() bool { return q.head == len(q.items) }

func (q *queue) len() int { return len(q.items) - q.head }

// front returns the oldest submission, or nil if the queue is empty.
func (q *queue) front() *Submission {
	if q.empty() {
		return nil
	}
	return q.items[q.head].s
}

func (q *queue) push(s *Submission) {
	// Reclaim the space before head once it is more than half of a large slice.
	if q.head > 64 && q.head > len(q.items)/2 {
		n := copy(q.items, q.items[q.head:])
		clear(q.items[n:])
		q.items, q.head = q.items[:n], 0
	}
	q.items = append(q.items, queueEntry{s, s.expiresAt})
}

func (q *queue) pop() {
	q.items[q.head] = queueEntry{}
	q.head++
	if q.empty() {
		q.items, q.head = q.items[:0], 0
	}
}

// removeIf removes the submissions for which match returns true and appends them to out.
func (q *queue) removeIf(match func(*Submission, time.Duration) bool, out []*Submission) []*Submission {
	remaining := q.items[:q.head]
	for _, e := range q.items[q.head:] {
		if match(e.s, e.deadline) {
			out = append(out, e.s)
		} else {
			remaining = append(remaining, e)
		}
	}
	clear(q.items[len(remaining):])
	q.items = remaining
	return out
}
