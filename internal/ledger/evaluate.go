package ledger

import (
	"context"
	"errors"

	"github.com/quipudb/quipu/internal/store"
)

// Evaluate runs the calls (see store.Call) in entries, and replaces each with a KindEffects record. It does not change
// the ledger's state.
//
// entries must be the next entries of the log, with their final Index, Term and Timestamp. No Apply may run during the call.
// An entry that had calls gets a new Batch, and records the index and term for which it was evaluated. At any other position,
// Apply skips it with the status store.Gap. The store must therefore append all of the entries together, or none of them.
//
// maxBytes limits how much the entries' Batch.Bytes may grow in total. After an error, the entries are unchanged.
func (l *Ledger) Evaluate(ctx context.Context, entries []*Entry, evaluator store.Evaluator, maxBytes int) error {
	return errors.ErrUnsupported
}
