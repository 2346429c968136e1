package persist

// A series is freed once nothing can add to it, and Quipu has its values.
//
// A persistent metric can outlive its deletion from a vector, because a caller may still hold it. Only the garbage
// collector knows when that ends, so the store has a weak pointer to each metric.
//
// A copied series has probably been deleted if a Gather lacks it. But its collector may only have failed, and the
// series may return with its old value. The store therefore waits, and gives a series that may have returned a
// baseline. See store.startCopy.

import (
	"slices"
	"time"
)

const (
	// maxAbsence is how long a copied series is kept without appearing in a Gather.
	maxAbsence = time.Hour
	// If more than maxAbsent series that were created in this process are absent, they are kept only for minAbsence.
	maxAbsent  = 1000
	minAbsence = 5 * time.Second
)

// free removes the series and the vectors that are no longer needed. It must follow a mirror, because the values that
// were gathered before it may refer to them. isComplete is false if that Gather has failed in part.
func (st *store) free(isComplete bool) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.closed {
		return
	}
	st.vectors = slices.DeleteFunc(st.vectors, func(v *vector) bool { return v.persistent.Value() == nil })
	for created, ref := range st.metrics {
		if ref.metric.Value() == nil {
			ref.series.metrics--
			delete(st.metrics, created)
		}
	}

	absent := 0
	for _, s := range st.series {
		if s.isCopy && s.original.isDeletable && st.lastGather.Sub(s.original.read) >= minAbsence {
			absent++
		}
	}
	isUnused := func(s *series) bool {
		if !s.isCopy {
			return s.metrics == 0
		}
		o := &s.original
		switch absence := st.lastGather.Sub(o.read); {
		case !isComplete: // one collector that always fails must not keep all series
			return absence >= maxAbsence && o.isDeletable
		case o.isDeletable && absent > maxAbsent:
			return absence >= minAbsence
		default:
			// Any other series of this process would count in full again if it returned.
			return absence >= maxAbsence && (o.isDeletable || o.isExternal)
		}
	}
	// readLocked can move all series, so the slice must stay intact until the end.
	var freed map[*series]bool
	for _, s := range st.series {
		if isUnused(s) && s.block.Load().hasAcknowledged(st.readLocked(s)) {
			if freed == nil {
				freed = make(map[*series]bool)
			}
			freed[s] = true
			st.release(s)
		}
	}
	if len(freed) > 0 {
		st.series = slices.DeleteFunc(st.series, func(s *series) bool { return freed[s] })
	}
}

// release gives up the storage of s. An export or a scrape may still read s, so its values move to memory. The caller
// must hold st.mu.
func (st *store) release(s *series) {
	s.family.hasFreed = true
	if s.isCopy && s.original.created.After(s.family.freedCreated) {
		s.family.freedCreated = s.original.created
	}
	if st.bySource[s.source] == s {
		delete(st.bySource, s.source)
	}
	former := s.block.Swap(newBlock(&s.description))
	s.addValues(s.last)
	if former.file != nil {
		former.file.removeSeries(former)
	}
}
