package tablestore

import (
	"slices"
	"sync"
	"time"
)

// lanes keep the order of operations on one name, whatever batch they come in. While
// parts of batches work on a name the next ones wait, and then run together: a hot
// name costs the database one call for all that has come meanwhile. Plain adds to a
// sum don't wait for each other.
//
// A name whose partition the database does not serve would in the end have every batch
// wait for it, and with them all other names. So what comes to a name that has been
// worked on for longer than the patience is refused at once.
type lanes struct {
	patience time.Duration

	mu sync.Mutex
	// busy has a lane for each name that is worked on, by its hash. Two names of one
	// hash would only wait for each other.
	busy map[uint64]*lane
	free []*lane // empty ones, for the next names
}

// mostFree is how many empty lanes are kept: as many as a few batches have names.
const mostFree = 10_000

type lane struct {
	running []*part  // in the order in which they began
	one     [1]*part // where mostly that lies
	shared  bool     // all that run are
	waiting []*part
}

// enter puts parts into their lanes, in order. It returns those that may run now, and
// those that are refused, since their names are stuck.
func (l *lanes) enter(parts []*part, now time.Time) (ready, refused []*part) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range parts {
		if p.reads { // beside the writes of others it may come before or after them
			ready = append(ready, p)
			continue
		}
		at := l.busy[p.hash]
		if at == nil {
			at = l.open()
			l.busy[p.hash] = at
		}
		switch {
		case len(at.running) > 0 && now.Sub(at.running[0].began) > l.patience:
			refused = append(refused, p)
		case len(at.running) == 0, at.shared && p.shared && len(at.waiting) == 0:
			at.run(now, p)
			ready = append(ready, p)
		default:
			at.waiting = append(at.waiting, p)
		}
	}
	return ready, refused
}

// open returns an empty lane.
func (l *lanes) open() *lane {
	at := new(lane)
	if n := len(l.free); n > 0 {
		at, l.free = l.free[n-1], l.free[:n-1]
	}
	at.shared, at.running = true, at.one[:0]
	return at
}

// run notes that parts run now.
func (at *lane) run(now time.Time, parts ...*part) {
	for _, p := range parts {
		p.began = now
		at.shared = at.shared && p.shared
		at.running = append(at.running, p)
	}
}

// leave takes parts that have run out of their lanes, and returns those that may run
// now.
func (l *lanes) leave(parts []*part, now time.Time) (ready []*part) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range parts {
		if p.reads {
			continue
		}
		at := l.busy[p.hash]
		n := slices.Index(at.running, p)
		at.running = slices.Delete(at.running, n, n+1)
		switch {
		case len(at.running) > 0:
		case len(at.waiting) == 0:
			delete(l.busy, p.hash)
			if len(l.free) < mostFree {
				*at = lane{} // else it would hold on to parts, and they to their batches
				l.free = append(l.free, at)
			}
		default:
			next := at.waiting
			at.waiting, at.shared = nil, true
			at.run(now, next...)
			ready = append(ready, next...)
		}
	}
	return ready
}
