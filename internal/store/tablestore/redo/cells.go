package redo

import (
	"cmp"
	"encoding/binary"
	"iter"
	"slices"
	"strings"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// cells are a partition's plain cells by name, one behind the other:
//
//	flags 1 | stamp 8 | length of the name | name | length of the value | value
//
// They are changed in place: what is read from them is to be copied while they are held.
type cells []byte

const (
	goneFlag = 1 << iota // it was deleted
	dueFlag              // this node has yet to carry it out
	hotFlag              // it was written again since then, or since that was asked last
	oddFlag              // when it was logged last, the log had been divided an odd number of times
)

type cell struct {
	name, value []byte
	stamp       int64
	gone, due   bool
	hot, odd    bool
	at, end     int // its place
}

func (c cells) all() iter.Seq[cell] {
	return func(yield func(cell) bool) {
		for at := 0; at < len(c); {
			next := c.at(at)
			if !yield(next) {
				return
			}
			at = next.end
		}
	}
}

func (c cells) at(at int) cell {
	flags := c[at]
	found := cell{
		at: at, gone: flags&goneFlag != 0, due: flags&dueFlag != 0, hot: flags&hotFlag != 0, odd: flags&oddFlag != 0,
		stamp: int64(binary.LittleEndian.Uint64(c[at+1:])),
	}
	at += 9
	found.name, at = c.take(at)
	found.value, found.end = c.take(at)
	return found
}

func (c cells) take(at int) ([]byte, int) {
	n, size := binary.Uvarint(c[at:])
	at += size
	end := at + int(n)
	return c[at:end:end], end
}

// with returns the cells with others, in the memory of next. These all have the same flags, and that stamp, or each its
// own if it is 0. Of two with one name the later one stays.
func (c cells) with(next cells, others []table.Cell, all int64, flags byte) cells {
	gone, due := flags&goneFlag != 0, flags&dueFlag != 0
	if !slices.IsSortedFunc(others, byName) {
		others = slices.Clone(others)
		slices.SortStableFunc(others, byName)
	}
	next = next[:0]
	copied, at := 0, 0
	for i := range others {
		other, stamp, hot := &others[i], cmp.Or(all, others[i].Stamp), false
		for at < len(c) {
			old := c.at(at)
			if string(old.name) > other.Name {
				break
			}
			at = old.end
			if string(old.name) < other.Name {
				continue
			}
			if old.stamp > stamp || old.stamp == stamp && old.due && !due && !gone {
				other = nil // or it is the same: another node has it to carry out too, and leaves it to this one
			} else {
				next = append(next, c[copied:old.at]...)
				copied = old.end
				hot = due && old.due && (old.hot || old.stamp < stamp)
			}
			break
		}
		if other == nil {
			continue
		}
		if copied < at {
			next = append(next, c[copied:at]...)
			copied = at
		}
		start := len(next)
		if next = next.append(other, stamp, flags); hot {
			next[start] |= hotFlag
		}
	}
	return append(next, c[copied:]...)
}

func byName(a, b table.Cell) int { return strings.Compare(a.Name, b.Name) }

func (c cells) append(one *table.Cell, stamp int64, flags byte) cells {
	value := one.Value
	if flags&goneFlag != 0 {
		value = nil
	}
	c = binary.LittleEndian.AppendUint64(append(c, flags), uint64(stamp))
	c = append(binary.AppendUvarint(c, uint64(len(one.Name))), one.Name...)
	return append(binary.AppendUvarint(c, uint64(len(value))), value...)
}

// hold reports whether these cells are there, or later ones.
func (c cells) hold(others []table.Cell) bool {
	found := 0
	for at := range c.all() {
		for i := range others {
			if string(at.name) == others[i].Name && at.stamp >= others[i].Stamp {
				found++
			}
		}
	}
	return found == len(others)
}

// due returns how many cells are due.
func (c cells) due() (n int) {
	for at := range c.all() {
		if at.due {
			n++
		}
	}
	return n
}

// done notes that one of the cells is not due any more.
func (c cells) done(one cell) { c[one.at] &^= dueFlag | hotFlag }

// cool reports whether a cell that is due was written again since the last call.
func (c cells) cool() (hot bool) {
	for at := range c.all() {
		hot = hot || at.hot
		c[at.at] &^= hotFlag
	}
	return hot
}

// owed notes that one of the cells is due again.
func (c cells) owed(one cell) { c[one.at] |= dueFlag }

func (c cells) anyGone() bool {
	for at := range c.all() {
		if at.gone {
			return true
		}
	}
	return false
}

// tidy returns the cells that were not deleted.
func (c cells) tidy() cells { return c.which(func(one cell) bool { return !one.gone }) }

func (c cells) which(stay func(cell) bool) (left cells) {
	for at := range c.all() {
		if stay(at) {
			left = append(left, c[at.at:at.end]...)
		}
	}
	return left
}

// read appends the cells that a read asks for, and copies of their values.
func (c cells) read(to []table.Cell, values []byte, r *table.Read, names names) ([]table.Cell, []byte) {
	n := 0
	for at := range c.all() {
		if at.gone || string(at.name) < r.From || r.To != "" && string(at.name) >= r.To {
			continue
		}
		if r.Limit > 0 && n == r.Limit {
			break
		}
		var one table.Cell
		one, values = at.copied(values, names)
		to = append(to, one)
		n++
	}
	return to, values
}

// copied returns the cell as it is told to others, with its value appended to values.
func (c *cell) copied(values []byte, names names) (table.Cell, []byte) {
	from := len(values)
	values = append(values, c.value...)
	return table.Cell{Name: names.of(c.name), Value: values[from:len(values):len(values)], Stamp: c.stamp}, values
}

// names are those of cells: few, in many partitions.
type names map[string]string

const mostNames = 10_000

func (n names) of(name []byte) string {
	if shared, there := n[string(name)]; there {
		return shared
	}
	if len(n) >= mostNames {
		clear(n)
	}
	shared := string(name)
	n[shared] = shared
	return shared
}
