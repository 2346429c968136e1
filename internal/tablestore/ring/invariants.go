package ring

import (
	"github.com/quipudb/quipu/internal/invariants"
	"github.com/quipudb/quipu/internal/tablestore/table"
)

// checkNext checks the state that is about to be committed. It runs in every build.
//
// The records from the checkpoint's offset on have no other copy. So that offset must be one that the ring has reached,
// it must not return to slots that may have been reused, and no new record may wrap around to it.
func (r *Ring) checkNext(next state) error {
	offset := next.checkpoint.Offset
	if offset < r.state.checkpoint.Offset || offset > r.state.end || next.end-offset > table.RingSlots {
		return invariants.Violation("tablestore: invariant 5: the ring's records at offsets %d to %d would become %d to %d",
			r.state.checkpoint.Offset, r.state.end, offset, next.end)
	}
	return nil
}
