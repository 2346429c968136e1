package spread

import "sync"

// room lends memory that a flight needs only while it is under way. Making it anew each time would cost
// the garbage collector as much as all counters together.
type room[T any] struct{ free sync.Pool }

var (
	legRoom  room[leg]
	lookRoom room[looked]
)

// worthLending is from how many values on that pays. Who needs one would take, and maybe keep, the memory of thousands.
const worthLending = 64

// take returns n zero values.
func (r *room[T]) take(n int) []T {
	if n >= worthLending {
		if free, _ := r.free.Get().(*[]T); free != nil && cap(*free) >= n {
			return (*free)[:n]
		}
	}
	return make([]T, n)
}

// give takes back what take has returned. Nobody may use it any more.
func (r *room[T]) give(used []T) {
	if len(used) >= worthLending {
		clear(used)
		r.free.Put(&used)
	}
}
