package kv

import (
	"bytes"
	"cmp"
	"iter"
	"slices"
)

// WriteSet holds the changes between two checkpoints. It always includes the metadata. The storage must not modify it.
type WriteSet struct {
	// State holds all pairs except the request IDs, which are in IDs. Both may hold keys within Dropped and Expired.
	State, IDs *Buffer
	// Dropped holds the ranges of names and items that this write set deletes. Each lies within one key family. The ledger
	// never uses their keys again.
	Dropped Ranges
	// Expired holds three ranges, which begin at the start of the families PrefixExpiry, PrefixOpaque
	// and PrefixUUID: the part of the expiry index that has been swept, and the request IDs that have
	// expired. The ranges only grow from one write set to the next, and the ledger never uses their
	// keys again. The storage may delete those keys at any time after this write set is durable.
	Expired Ranges
}

// All iterates over the changed keys and their new values, in no particular order. A nil value is a deletion,
// and an empty value is not nil. Each key occurs once, and none is within Dropped or Expired.
func (w *WriteSet) All() iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		for _, buf := range [...]*Buffer{w.State, w.IDs} {
			for pos := range buf.Positions() {
				key, value := buf.At(pos)
				if key[0] == undonePrefix || w.Dropped.Contains(key) || w.Expired.Contains(key) {
					continue
				}
				if !yield(key, value) {
					return
				}
			}
		}
	}
}

// SortedState returns the pairs of w.State in key order. It omits the keys within w.Dropped, whose keyspace or
// item set was dropped after they were written.
func (w *WriteSet) SortedState() []Ref {
	refs := make([]Ref, 0, w.State.pairs)
	for pos := range w.State.Positions() {
		if key, _ := w.State.At(pos); !w.Dropped.Contains(key) {
			refs = append(refs, Ref{Abbreviate(key), pos})
		}
	}
	const commonPrefixLen = 0
	w.State.sort(refs, commonPrefixLen)
	return refs
}

// MergeRanges sorts ranges and joins those that overlap.
func MergeRanges(ranges []Range) Ranges {
	slices.SortFunc(ranges, func(a, b Range) int {
		return cmp.Or(bytes.Compare(a.Start, b.Start), bytes.Compare(a.End, b.End))
	})
	var out []Range
	for _, r := range ranges {
		if bytes.Compare(r.Start, r.End) >= 0 {
			continue
		}
		if n := len(out); n > 0 && bytes.Compare(r.Start, out[n-1].End) <= 0 {
			if bytes.Compare(r.End, out[n-1].End) > 0 {
				out[n-1].End = r.End
			}
			continue
		}
		out = append(out, r)
	}
	return out
}

// Ranges is a list of sorted ranges that do not overlap.
type Ranges []Range

// Contains reports whether key is within one of the ranges.
func (r Ranges) Contains(key []byte) bool {
	i, found := slices.BinarySearchFunc(r, key, func(x Range, key []byte) int { return bytes.Compare(x.Start, key) })
	if found {
		return true
	}
	return i > 0 && bytes.Compare(key, r[i-1].End) < 0
}
