package registry

import (
	"slices"
	"sort"
)

// epochs tell what ended by epoch, for those who ask at each cell of each counter.
// They do not change.
type epochs struct {
	numbers []uint64 // of all lives that are known, in their order
	endings []uint64 // the number of the ending of each, 0 while it lives
	// latest is the greatest ending up to each of them, the greatest there is from the
	// first on that lives.
	latest []uint64
}

func newEpochs(lives []Life) *epochs {
	e := new(epochs)
	latest := uint64(0)
	for _, l := range lives {
		if l.Epoch == 0 {
			continue // an ending that the database has lost
		}
		e.numbers = append(e.numbers, l.Epoch)
		e.endings = append(e.endings, l.Ending)
		latest = max(latest, l.Ending-1) // 0 - 1 is the greatest
		e.latest = append(e.latest, latest)
	}
	return e
}

// find returns the place of the life with that epoch, or that of the next one.
func (e *epochs) find(number uint64) (int, bool) {
	return slices.BinarySearch(e.numbers, number)
}

// first returns the epoch from which on there may be lives that have not ended up to a number. One that
// the database had lost may come back before the first that is known.
func (e *epochs) first(ending uint64) uint64 {
	i := sort.Search(len(e.latest), func(i int) bool { return e.latest[i] >= ending })
	if i == 0 {
		return 1
	}
	return e.numbers[i-1] + 1
}
