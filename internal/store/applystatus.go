package store

// ApplyStatus is the result of applying a batch from the log. It depends on the batch's incarnation
// and sequence number.
type ApplyStatus uint8

const (
	// Applied means that the batch took effect.
	Applied ApplyStatus = iota + 1
	// Duplicate means that the sequence number was already applied. The batch receives the cached
	// results, unless they have been evicted or the incarnation has ended.
	Duplicate
	// Gap means that the previous sequence number has not been applied. The batch had no effect and
	// must be resent.
	Gap
	// Fenced means that the incarnation has ended or is unknown. The batch had no effect and never
	// will.
	Fenced
)

// String returns the name of the status.
func (s ApplyStatus) String() string {
	switch s {
	case Applied:
		return "applied"
	case Duplicate:
		return "duplicate"
	case Gap:
		return "gap"
	case Fenced:
		return "fenced"
	default:
		return "invalid"
	}
}

// MaxCachedResults is the number of recent batches per incarnation whose results are cached. It equals
// the maximum number of batches in flight.
const MaxCachedResults = 4
