package migrate

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
)

const (
	// batchOps is how many operations go in one call. Each has at most three names of
	// 512 bytes, so that a batch fits into a log entry.
	batchOps = 1000

	firstPause = 20 * time.Millisecond
	maxPause   = time.Second
)

// writer gathers writes for the target. Each has a request id: a node that was cut off may hold
// one that nobody answered, and carry it out when the clients have long been counting there.
type writer struct {
	to       *client.Client
	patience time.Duration
	ops      []quipu.Op
	written  int64
}

func (w *writer) put(ctx context.Context, op quipu.Op) error {
	if op.Options == nil {
		op.Options = &quipu.Options{}
	}
	op.Options.ID = w.to.NewID()
	w.ops = append(w.ops, op)
	if len(w.ops) < batchOps {
		return nil
	}
	return w.flush(ctx)
}

// flush returns when all that was put is applied. It repeats what was not, or of which
// nobody knows, until for the time of its patience nothing was.
func (w *writer) flush(ctx context.Context) error {
	pause, last := firstPause, time.Now()
	for len(w.ops) > 0 {
		left, err := w.send(ctx)
		if err != nil {
			return err
		}
		if n := len(w.ops) - len(left.ops); n > 0 {
			w.written += int64(n)
			pause, last = firstPause, time.Now()
		}
		w.ops = left.ops
		if len(w.ops) == 0 {
			break
		}
		if time.Since(last) > w.patience {
			return fmt.Errorf("write to the target: nothing was taken for %v: %w", w.patience, left.why)
		}
		select {
		case <-time.After(pause):
			pause = min(2*pause, maxPause)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// left is what a call has not applied for certain, and why.
type left struct {
	ops []quipu.Op
	why error
}

func (w *writer) send(ctx context.Context) (left, error) {
	results, err := w.to.Batch(ctx, w.ops)
	if err != nil {
		if e := (*quipu.Error)(nil); ctx.Err() != nil || !errors.As(err, &e) || !e.Retryable() {
			return left{}, fmt.Errorf("write to the target: %w", err)
		}
		return left{w.ops, err}, nil
	}
	var again left
	for i := range results {
		switch op, code := &w.ops[i], results[i].Code; {
		case code == quipu.CodeOK:
		case code == quipu.CodePrecondition:
			// Somebody else writes: the verification tells.
		case (code == quipu.CodeIDsFull || code == quipu.CodeIDAhead || code == quipu.CodeIDExpired) && !op.Options.ID.IsZero():
			// Most of a large set in a database is replaced, or our clock is wrong: better without an id
			// than not at all.
			op.Options.ID = quipu.RequestID{}
			again.ops, again.why = append(again.ops, *op), results[i].Err()
		case code.Retryable():
			again.ops, again.why = append(again.ops, *op), results[i].Err()
		default:
			return left{}, fmt.Errorf("%s of %s/%s in the target: %w", op.Kind, op.Tenant, op.Name, results[i].Err())
		}
	}
	return again, nil
}
