package spread

import (
	"sync"

	"github.com/quipudb/quipu/internal/store/tablestore/recent"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
)

// life is what this node adds to counters under one incarnation: for each, the
// absolute amount that its cell there is to hold.
//
// The table is written at once, so memory holds nothing that could be lost. But what
// a cell will hold is known only while no write of it may still take effect. So
//
//  1. a counter is forgotten only when its last write is definite;
//  2. one that may have been forgotten is read before it is written again.
type life struct {
	self *registry.Self

	mu       sync.Mutex
	counters *recent.Map[registry.Name, own]
	unsure   map[*own]struct{} // nobody uses them, but their last write is not definite
}

// own is this node's part in one counter; life.mu guards it.
type own struct {
	name   registry.Name
	amount      // all that was added, what is under way or unknown included
	known  bool // false: the cell has to be read first
	users  int32
	// Stamps of writes of the cell: of the last that was sent, and of the last that
	// was acknowledged. Later ones win, so what was sent before an acknowledged one is
	// definite.
	sent, sure int64
}

func newLife(self *registry.Self, most int) *life {
	return &life{
		self: self, unsure: make(map[*own]struct{}),
		counters: recent.New(recent.Config[registry.Name, own]{
			Most: most, Key: func(o *own) registry.Name { return o.name }, Stays: func(o *own) bool { return o.users > 0 || o.unsure() },
		}),
	}
}

func (o *own) unsure() bool { return o.sent > o.sure }

// use gives legs the node's part in their counters, which stays until leave is called. The
// caller holds mu.
func (l *life) use(legs []*leg) {
	l.counters.GetAll(len(legs), func(i int) registry.Name { return legs[i].name }, func(i int, o *own) {
		if o == nil {
			o = l.counters.Put(own{name: legs[i].name, known: !l.counters.Forgot()})
		}
		if o.users == 0 && o.unsure() {
			delete(l.unsure, o)
		}
		o.users++
		legs[i].own = o
	})
}

// leave ends a use. The caller holds mu.
func (l *life) leave(o *own) {
	if o.users--; o.users == 0 && o.unsure() {
		l.unsure[o] = struct{}{}
	}
}
