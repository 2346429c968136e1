package spread

import (
	"encoding/binary"
	"fmt"
	"strings"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// A counter is a partition of these cells:
//
//	c<epoch 8>   plain     what the life with that epoch has added; see appendCell
//	h            plain     the revision of the head, where it is announced; see heads.go
//	head         guarded   all else that makes its value; see head
//	ids          guarded   the request ids that were used last; see ids.go
//	p<journal>   guarded   the last entry of a journal that was posted; see postings.go
//
// Epochs are big-endian. Who asks for the value reads up to the head only, and who changes
// the head up to the ids.
const (
	family       = 'C'
	cellName     = "c"
	revisionName = "h"
	headName     = "head"
	beyondHead   = headName + "\x00"
	idsName      = "ids"
	beyondIDs    = idsName + "\x00"
)

// amount is a sum and of how many operations.
type amount struct {
	sum Int128
	ops uint64
}

func (a amount) plus(b amount) amount  { return amount{a.sum.Add(b.sum), a.ops + b.ops} }
func (a amount) minus(b amount) amount { return amount{a.sum.Sub(b.sum), a.ops - b.ops} }

// cell is what one life has added to the counter. Its operations only grow in
// number, so that of two states of a cell they tell the later.
type cell struct {
	epoch uint64
	amount
}

// head is the guarded part of a counter. The counter's value is
//
//	head.sum + Σ (cell.sum − taken.sum)   over the lives that are not settled
//
// Every change of the head takes in what the cells hold: it adds cell − taken to the
// sum and makes taken what the cell held. That changes no value, whatever is written
// beside it, and is how lives that ended are folded. A set, reset or delete does the
// same and then gives sum the value that it asks for: adds it did not see stay, since
// they are not taken.
type head struct {
	// revision is the number of changes: no two heads of a counter are equal.
	revision uint64
	kind     kind
	amount
	gone uint64 // the counter's operations when it was deleted last
	// Lives whose ending has at most the number closing are being closed: what they
	// write is shown only once it is taken in. At most settled: they are closed, and
	// nothing that they write counts any more.
	closing, settled uint64
	// horizon is the first slice of request ids that is still kept: older ids are
	// refused, whatever anybody's clock says.
	horizon uint64
	taken   []taken // by epoch
}

// taken is how much of a life's cell is in the head.
type taken struct {
	cell
	mark int64 // the stamp of the life's last change of the head, 0 if none
}

// kind is what a name is, for ever. One without a head is a counter if it has cells.
type kind uint8

const (
	counterKind kind = iota
	// claimedKind: a set, if no cell was written before that was noted.
	claimedKind
	itemsKind
)

// partition is a counter as it was read.
type partition struct {
	head  head
	raw   []byte // the head's bytes, nil if there is none
	ids   []byte // those of the last ids, nil if there is none or it was not asked for
	cells []cell // by epoch
	// announced is the revision that the cells tell of, 0 if none.
	announced uint64
}

// parse decodes a partition.
func parse(c table.Content) (p partition, err error) {
	for _, g := range c.Guarded {
		switch g.Name {
		case headName:
			if p.head, err = decodeHead(g.Value); err != nil {
				return p, err
			}
			p.raw = g.Value
		case idsName:
			p.ids = g.Value
		default:
			return p, fmt.Errorf("a cell %q: %w", g.Name, fields.ErrFormat)
		}
	}
	p.cells = make([]cell, 0, len(c.Plain))
	for _, plain := range c.Plain {
		if plain.Name == revisionName {
			if p.announced, err = decodeRevision(plain.Value); err != nil {
				return p, err
			}
			continue
		}
		own, err := decodeCell(plain)
		if err != nil {
			return p, err
		}
		p.cells = append(p.cells, own)
	}
	return p, nil
}

// endings tells the number of a life's ending by its epoch, 0 if it lives.
type endings interface{ EndingOf(epoch uint64) uint64 }

// isSettled reports whether a life with that ending is closed where the head says settled:
// all of it that counts is in the head, and nobody needs its cell any more.
func isSettled(ending, settled uint64) bool { return ending > 0 && ending <= settled }

// both calls f for each life that has a cell or a part in the head, by epoch; what a
// life lacks is zero.
func (p *partition) both(f func(c cell, t taken)) {
	cells, all := p.cells, p.head.taken
	for len(cells) > 0 || len(all) > 0 {
		switch {
		case len(all) == 0 || len(cells) > 0 && cells[0].epoch < all[0].epoch:
			f(cells[0], taken{cell: cell{epoch: cells[0].epoch}})
			cells = cells[1:]
		case len(cells) == 0 || all[0].epoch < cells[0].epoch:
			f(cell{epoch: all[0].epoch}, all[0])
			all = all[1:]
		default:
			f(cells[0], all[0])
			cells, all = cells[1:], all[1:]
		}
	}
}

// view is what a partition says.
type view struct {
	Total
	gone uint64
	// open: a life that is being closed has written more than was taken in.
	open bool
	// ended is the number of cells that could be closed now, settled of those that
	// nobody needs any more.
	ended, settled int
}

// strangers adds epochs of lives that the registry does not know.
func (p *partition) strangers(r *registry.Registry, to []uint64) []uint64 {
	for i := range p.cells {
		if epoch := p.cells[i].epoch; !r.Knows(epoch) {
			to = append(to, epoch)
		}
	}
	for i := range p.head.taken {
		if epoch := p.head.taken[i].epoch; !r.Knows(epoch) {
			to = append(to, epoch)
		}
	}
	return to
}

// beyond returns what a cell adds to what was taken from it. If it has less, the cells were read before
// the head, and a change lies between; or the database has lost some of the cell, and not the head.
func (c cell) beyond(t taken) amount {
	if c.ops <= t.ops {
		return amount{}
	}
	return c.amount.minus(t.amount)
}

// look returns what the partition says, to who knows all endings up to head.closing.
func (p *partition) look(e endings) (v view) {
	total := p.head.amount
	p.both(func(c cell, t taken) {
		ending := e.EndingOf(c.epoch)
		if isSettled(ending, p.head.settled) {
			if c.ops > 0 {
				v.settled++
			}
			return
		}
		total = total.plus(c.beyond(t))
		switch {
		case ending == 0:
		case ending > p.head.closing:
			v.ended++
		case c.ops > t.ops:
			v.open = true
		}
	})
	v.gone = p.head.gone
	v.Total = v.at(total)
	switch p.head.kind {
	case itemsKind:
		v.Total = Total{Kind: quipu.KindItems}
	case claimedKind:
		v.Total = Total{}
	default:
		if !p.unused() {
			v.Kind = quipu.KindCounter
		}
	}
	return v
}

// unused reports whether nobody has counted here: there may still be request ids of those
// who deleted what was not there.
func (p *partition) unused() bool {
	return p.head.kind == counterKind && p.head.ops == 0 && len(p.cells) == 0
}

// at returns the total as it was with another amount.
func (v *view) at(a amount) Total {
	return Total{Kind: v.Kind, Exists: a.ops > v.gone, Sum: a.sum, Ops: a.ops}
}

// takeIn returns the next head, which holds all that the cells hold.
func (p *partition) takeIn(e endings) head {
	next := p.head
	next.revision++
	next.taken = make([]taken, 0, len(p.head.taken)+1)
	p.both(func(c cell, t taken) {
		if isSettled(e.EndingOf(c.epoch), p.head.settled) {
			return
		}
		if more := c.beyond(t); more != (amount{}) {
			next.amount = next.amount.plus(more)
			t.cell = c
		}
		next.taken = append(next.taken, t)
	})
	return next
}

// sign notes which life made this change of the head, and when by its stamps.
func (h *head) sign(epoch uint64, stamp int64) {
	i := 0
	for i < len(h.taken) && h.taken[i].epoch < epoch {
		i++
	}
	if i == len(h.taken) || h.taken[i].epoch != epoch {
		h.taken = append(h.taken[:i:i], append([]taken{{cell: cell{epoch: epoch}}}, h.taken[i:]...)...)
	}
	h.taken[i].mark = stamp
}

// signed returns the stamp of a life's last change.
func (h *head) signed(epoch uint64) int64 {
	for _, t := range h.taken {
		if t.epoch == epoch {
			return t.mark
		}
	}
	return 0
}

// closes reports whether a life with that epoch is being closed, or was.
func (h *head) closes(epoch uint64, e endings) bool {
	ending := e.EndingOf(epoch)
	return ending > 0 && ending <= h.closing
}

// settle closes the lives that were being closed: they have no part any more.
func (h *head) settle(e endings) {
	h.settled = h.closing
	open := h.taken[:0]
	for _, t := range h.taken {
		if ending := e.EndingOf(t.epoch); ending == 0 || ending > h.settled {
			open = append(open, t)
		}
	}
	h.taken = open
}

// formatVersion begins each value, so that a later format can be told.
const formatVersion = 1

func nameOfCell(epoch uint64) string {
	return string(binary.BigEndian.AppendUint64([]byte(cellName), epoch))
}

// epochOf returns whose cell that is: 0, which no life has, for another name.
func epochOf(name string) uint64 {
	epoch, ok := strings.CutPrefix(name, cellName)
	if !ok || len(epoch) != 8 {
		return 0
	}
	return binary.BigEndian.Uint64([]byte(epoch))
}

func appendCell(b []byte, a amount) []byte {
	return binary.AppendUvarint(a.sum.append(append(b, formatVersion)), a.ops)
}

func decodeCell(c table.Cell) (cell, error) {
	r := fields.Read(c.Value, formatVersion)
	own := cell{epochOf(c.Name), readAmount(r)}
	r.Require(own.epoch > 0)
	if err := r.Err(); err != nil {
		return cell{}, fmt.Errorf("a cell %q: %w", c.Name, err)
	}
	return own, nil
}

func encodeRevision(revision uint64) []byte {
	return binary.AppendUvarint([]byte{formatVersion}, revision)
}

func decodeRevision(value []byte) (uint64, error) {
	r := fields.Read(value, formatVersion)
	revision := r.Uvarint()
	if err := r.Err(); err != nil {
		return 0, fmt.Errorf("the revision of a head: %w", err)
	}
	return revision, nil
}

func readAmount(r *fields.Reader) amount { return amount{readInt128(r), r.Uvarint()} }

func (h *head) encode() []byte {
	b := []byte{formatVersion, byte(h.kind)}
	b = binary.AppendUvarint(b, h.revision)
	b = binary.AppendUvarint(h.sum.append(b), h.ops)
	b = binary.AppendUvarint(b, h.gone)
	b = binary.AppendUvarint(b, h.closing)
	b = binary.AppendUvarint(b, h.settled)
	b = binary.AppendUvarint(b, h.horizon)
	b = binary.AppendUvarint(b, uint64(len(h.taken)))
	for _, t := range h.taken {
		b = binary.AppendUvarint(b, t.epoch)
		b = binary.AppendUvarint(t.sum.append(b), t.ops)
		b = binary.AppendUvarint(b, uint64(t.mark))
	}
	return b
}

func decodeHead(value []byte) (h head, err error) {
	r := fields.Read(value, formatVersion)
	h.kind = kind(r.Byte())
	h.revision = r.Uvarint()
	h.amount = readAmount(r)
	h.gone, h.closing, h.settled, h.horizon = r.Uvarint(), r.Uvarint(), r.Uvarint(), r.Uvarint()
	r.Require(h.kind <= itemsKind && h.settled <= h.closing)
	left, last := r.Uvarint(), uint64(0)
	for ; left > 0 && r.More(); left-- {
		t := taken{cell: cell{r.Uvarint(), readAmount(r)}, mark: int64(r.Uvarint())}
		r.Require(t.epoch > last)
		last = t.epoch
		h.taken = append(h.taken, t)
	}
	r.Require(left == 0)
	if err := r.Err(); err != nil {
		return head{}, fmt.Errorf("a head: %w", err)
	}
	return h, nil
}
