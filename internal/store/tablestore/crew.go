package tablestore

import "sync/atomic"

// crew runs functions side by side, on goroutines that it keeps for the next ones: the stack
// of a new one has to grow on its way down to the database, which is a twentieth of what one
// client's add costs a node.
type crew struct {
	next    chan func()
	closed  chan struct{}
	waiting atomic.Int32 // goroutines without work
}

// maxWaiting bounds the goroutines that are kept.
const maxWaiting = 16

func newCrew() *crew { return &crew{next: make(chan func()), closed: make(chan struct{})} }

// do has f run at once, and does not wait for it.
func (c *crew) do(f func()) {
	select {
	case c.next <- f:
	default:
		go c.work(f)
	}
}

func (c *crew) work(f func()) {
	for {
		f()
		if c.waiting.Add(1) > maxWaiting {
			c.waiting.Add(-1)
			return
		}
		select {
		case f = <-c.next:
			c.waiting.Add(-1)
		case <-c.closed:
			return
		}
	}
}

// close lets the goroutines go that wait. What is still done goes on, and do works as before.
func (c *crew) close() { close(c.closed) }
