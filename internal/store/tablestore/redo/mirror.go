package redo

import (
	"slices"

	"github.com/quipudb/quipu/internal/store/tablestore/recent"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// mirror holds the plain cells of partitions as they stand with all that the logs hold, as
// far as the node has read them. Of a partition that it has read it holds all cells, of
// others those that logs which are not carried out hold: they are added to what is read.
type mirror struct {
	parts *recent.Map[table.Key, part]
	// era ends when the node may have missed something: what it has read before is then not
	// whole any more.
	era uint32
	// due are partitions with cells that this node has yet to carry out, dueCells how many those
	// are, and dueBytes what they take in a log, about.
	due                []table.Key
	dueCells, dueBytes int
	// odd: the log was divided an odd number of times. Due cells of which the same is said were logged last behind
	// the last divide.
	odd   bool
	names names
	room  cells // where the next cells of a partition are put together
}

// part is a partition. There may be millions: it has 104 bytes.
type part struct {
	key   table.Key
	cells cells
	few   [32]byte // where they lie if they fit, as one cell of a counter does
	// log holds cells of the partition up to that segment. Where several do, the others are in
	// more.
	log     *log
	segment uint32
	// era is that in which the partition was read whole, or 0.
	era  uint32
	more *more
}

// more is what few partitions have.
type more struct {
	from  string // it was read whole from this name on
	loads int    // reads of it under way
	marks []mark
}

type mark struct {
	log     *log
	segment uint32
}

func newMirror(most int) mirror {
	parts := recent.New(recent.Config[table.Key, part]{
		Most: most, Key: func(p *part) table.Key { return p.key }, Stays: (*part).needed, Touch: (*part).touch,
	})
	return mirror{parts: parts, names: make(names), era: 1}
}

// forget has all partitions be read again.
func (m *mirror) forget() { m.era++ }

// keepDue forgets all but what is due: the database may have lost it, and all logs are read anew.
func (m *mirror) keepDue() {
	for p := range m.parts.All() {
		p.keep(p.cells.which(func(one cell) bool { return one.due }))
		p.log = nil
		if p.more != nil {
			p.more.marks = nil
		}
	}
	m.forget()
}

// take calls f with what is held of each of n partitions, and begins to hold them.
func (m *mirror) take(n int, key func(int) table.Key, f func(int, *part)) {
	m.parts.GetAll(n, key, func(i int, p *part) {
		if p == nil {
			p = m.parts.Put(part{key: key(i)})
		}
		f(i, p)
	})
}

// needed reports whether the partition has to stay: a log holds something of it that may not be
// in the table yet, or somebody is about to read it.
func (p *part) needed() bool {
	return p.more != nil && p.more.loads > 0 || p.logged() || p.cells.due() > 0
}

func (p *part) touch() byte {
	if len(p.cells) == 0 {
		return 0
	}
	return p.cells[0]
}

func (p *part) logged() bool {
	if p.log != nil && p.log.holds(p.segment) {
		return true
	}
	if p.more != nil {
		for _, m := range p.more.marks {
			if m.log.holds(m.segment) {
				return true
			}
		}
	}
	return false
}

func (p *part) mark(l *log, segment uint32) {
	if p.log == l || p.log == nil || !p.log.holds(p.segment) {
		p.log, p.segment = l, segment
		return
	}
	all := p.rest()
	for i := range all.marks {
		if m := &all.marks[i]; m.log == l || !m.log.holds(m.segment) {
			*m = mark{l, segment}
			return
		}
	}
	all.marks = append(all.marks, mark{l, segment})
}

func (p *part) rest() *more {
	if p.more == nil {
		p.more = new(more)
	}
	return p.more
}

// add gives the partition more cells, which may be deleted or due. They have that stamp, or each its own if it is 0.
func (m *mirror) add(p *part, cells []table.Cell, stamp int64, gone, due bool) {
	var flags byte
	if gone {
		flags |= goneFlag
	}
	if due {
		flags |= dueFlag
	}
	if m.odd {
		flags |= oddFlag
	}
	m.room = p.cells.with(m.room, cells, stamp, flags)
	p.keep(m.room)
}

// keep gives the partition a copy of cells.
func (p *part) keep(all cells) {
	if len(all) <= len(p.few) {
		p.cells = p.few[:copy(p.few[:], all)]
	} else {
		p.cells = slices.Clone(all)
	}
}

// apply adds what a record of a log has written. mine says that this node has to carry it out.
func (m *mirror) apply(l *log, number uint64, writes []table.Write, mine bool) {
	m.take(len(writes), func(i int) table.Key { return writes[i].Key }, func(i int, p *part) {
		w := &writes[i]
		p.mark(l, uint32(segmentOf(number)))
		if !mine && !w.Delete && p.cells.hold(w.Cells) {
			return // another node has logged it again
		}
		was := p.cells.due()
		m.add(p, w.Cells, w.Stamp, w.Delete, mine && !w.Delete)
		now := p.cells.due()
		if m.count(p.key, now-was); was == 0 && now > 0 {
			m.due = append(m.due, p.key)
		}
		p.tidy(m)
	})
}

// count notes that more cells of a partition are due, or fewer.
func (m *mirror) count(k table.Key, more int) {
	m.dueCells += more
	m.dueBytes += more * (len(k.ID) + 20)
}

// tidy forgets deleted cells where no log holds them, and nothing is to be read that could.
func (p *part) tidy(m *mirror) {
	if p.era == m.era && p.cells.anyGone() && !p.needed() {
		p.keep(p.cells.tidy())
	}
}

// whole reports whether all cells from that name on are held.
func (p *part) whole(from string, m *mirror) bool {
	return p.era == m.era && (p.more == nil || p.more.from <= from)
}

// load adds what was read of the partition, from that name on, since pin was called.
func (p *part) load(from string, found []table.Cell, m *mirror) {
	was := p.cells.due()
	m.add(p, found, 0, false, false)
	m.count(p.key, p.cells.due()-was)
	if p.era != m.era || from < p.more.from {
		p.era, p.more.from = m.era, from
	}
}

// pin has the partition stay until unpin is called. It is about to be read.
func (p *part) pin(m *mirror) {
	if p.era != m.era && !p.needed() {
		p.cells = nil // the table has them, or they are gone since
	}
	p.rest().loads++
}

func (p *part) unpin(m *mirror) {
	p.more.marks = slices.DeleteFunc(p.more.marks, func(m mark) bool { return !m.log.holds(m.segment) })
	if p.more.loads--; p.more.loads == 0 && p.more.from == "" && len(p.more.marks) == 0 {
		p.more = nil
	}
	p.tidy(m)
}

// someDue takes partitions from the end of a list, up to so many cells or a few more, and returns writes of
// what is due there. With old it is only what was logged before the log was divided last.
func (m *mirror) someDue(of []table.Key, most int, old bool) (writes []table.Write, rest []table.Key) {
	writes = make([]table.Write, 0, min(len(of), most))
	cells, values := make([]table.Cell, 0, cap(writes)), make([]byte, 0, 16*cap(writes)) // of all the writes
	for len(of) > 0 && len(writes) < most {
		n := min(len(of), most-len(writes), someAtOnce)
		some := of[len(of)-n:]
		of = of[:len(of)-n]
		m.parts.PeekAll(n, func(i int) table.Key { return some[i] }, func(_ int, p *part) {
			if p == nil {
				return
			}
			for c := range p.cells.all() {
				if c.due && (!old || c.odd != m.odd) {
					var one table.Cell
					one, values = c.copied(values, m.names)
					cells = append(cells, one)
					writes = append(writes, table.Write{Key: p.key, Cells: cells[len(cells)-1 : len(cells) : len(cells)], Stamp: c.stamp})
				}
			}
		})
	}
	return writes, of
}

// carried notes which of the writes of someDue the table has. What was written meanwhile, or
// has failed, stays due.
func (m *mirror) carried(writes []table.Write, errs []error) {
	for from := 0; from < len(writes); {
		k := writes[from].Key
		to := from + 1
		for to < len(writes) && writes[to].Key == k {
			to++
		}
		if p := m.parts.Peek(k); p != nil {
			for c := range p.cells.all() {
				for from < to && writes[from].Cells[0].Name < string(c.name) {
					from++
				}
				if from == to {
					break
				}
				if w := &writes[from]; c.due && w.Cells[0].Name == string(c.name) && w.Stamp == c.stamp && (errs == nil || errs[from] == nil) {
					p.cells.done(c)
					m.count(k, -1)
				}
			}
			if p.cells.due() > 0 {
				m.due = append(m.due, k)
			}
		}
		from = to
	}
}

// owe has a cell be carried out once more, as it is held, or else as it was written.
func (m *mirror) owe(w *table.Write) {
	m.take(1, func(int) table.Key { return w.Key }, func(_ int, p *part) {
		was, held := p.cells.due(), false
		for c := range p.cells.all() {
			if string(c.name) == w.Cells[0].Name && c.stamp >= w.Stamp {
				if held = true; !c.gone {
					p.cells.owed(c)
				}
			}
		}
		if !held {
			m.add(p, w.Cells[:1], w.Stamp, false, true)
		}
		now := p.cells.due()
		if m.count(p.key, now-was); was == 0 && now > 0 {
			m.due = append(m.due, p.key)
		}
	})
}
