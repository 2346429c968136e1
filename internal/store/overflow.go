package store

import (
	"cmp"
	"slices"
)

// Overflows lists the adds in a coalesced record that were rejected with CodeOverflow. These are the
// adds that would have overflowed if the record's adds had been applied one at a time.
type Overflows struct {
	// Ranges is sorted by position. Use Add to extend it.
	Ranges []OverflowRange
	// PrevRevision is the counter's revision before the record.
	PrevRevision uint64
}

// OverflowRange is a range of consecutive rejected adds with the same delta. A record has at most one
// range per Run, because once an add overflows, so does the rest of its run.
type OverflowRange struct {
	First, Count uint32 // First is a zero-based position in the record
	Delta        int64

	// These fields are precomputed so that lookup need not scan earlier ranges.
	streakStart uint32 // start of the consecutive rejections that include this range
	rejectedSum int64  // wrapping sum of all deltas rejected before this range
}

// Add records count rejected adds starting at position first. Positions must be added in order.
func (o *Overflows) Add(first, count uint32, delta int64) {
	next := OverflowRange{First: first, Count: count, Delta: delta, streakStart: first}
	if n := len(o.Ranges); n > 0 {
		last := &o.Ranges[n-1]
		adjacent := last.First+last.Count == first
		if adjacent && last.Delta == delta {
			last.Count += count
			return
		}
		if adjacent {
			next.streakStart = last.streakStart
		}
		next.rejectedSum = last.rejectedSum + last.Delta*int64(last.Count)
	}
	o.Ranges = append(o.Ranges, next)
}

// Count returns the number of rejected adds. The receiver may be nil.
func (o *Overflows) Count() int {
	if o == nil {
		return 0
	}
	n := 0
	for i := range o.Ranges {
		n += int(o.Ranges[i].Count)
	}
	return n
}

// lookup reports whether the add at position was rejected and, if so, the position at which its streak
// of consecutive rejections starts. rejectedSum is the wrapping sum of all rejected deltas up to and
// including position.
func (o *Overflows) lookup(position uint32) (rejected bool, streakStart uint32, rejectedSum int64) {
	i, found := slices.BinarySearchFunc(o.Ranges, position, func(x OverflowRange, p uint32) int {
		return cmp.Compare(x.First, p)
	})
	if !found {
		if i == 0 {
			return false, 0, 0
		}
		i--
	}
	x := &o.Ranges[i]
	n := min(position-x.First+1, x.Count) // rejected adds in this range, up to and including position
	return position-x.First < x.Count, x.streakStart, x.rejectedSum + x.Delta*int64(n)
}
