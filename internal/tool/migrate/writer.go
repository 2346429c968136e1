package migrate

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cenkalti/backoff/v5"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/background"
)

const (
	// batchOps is the number of operations per batch request. An operation's tenant, name and item
	// have at most 2 KiB together, so the request fits in one Raft log entry. A batch must also finish
	// within the target's deadline, or every retry times out.
	batchOps = 200

	initialBackoff = 20 * time.Millisecond
	maxBackoff     = time.Second
	stallTimeout   = time.Minute
)

// writer batches writes to the target. Every write has a request ID, because a partitioned node may
// hold an unacknowledged attempt and apply it long after clients have moved to the target.
type writer struct {
	to       *client.Client
	ops      []quipu.Op
	deferred []quipu.Op // sent only after ops are done
	written  int64
}

// put queues op, and flushes if the batch is full.
func (w *writer) put(ctx context.Context, op quipu.Op) error { return w.enqueue(ctx, &w.ops, op) }

// putAfter is like put for an operation that must follow all earlier calls to put. The order within a batch is not
// enough, because an operation can fail and be retried after those that follow it.
func (w *writer) putAfter(ctx context.Context, op quipu.Op) error {
	return w.enqueue(ctx, &w.deferred, op)
}

func (w *writer) enqueue(ctx context.Context, queue *[]quipu.Op, op quipu.Op) error {
	if op.Options == nil {
		op.Options = &quipu.Options{}
	}
	op.Options.ID = w.to.NewID()
	*queue = append(*queue, op)
	if len(*queue) < batchOps {
		return nil
	}
	return w.flush(ctx)
}

// flush returns once all queued writes are done.
func (w *writer) flush(ctx context.Context) error {
	if err := w.drain(ctx); err != nil {
		return err
	}
	w.ops, w.deferred = w.deferred, nil
	return w.drain(ctx)
}

// drain returns once w.ops are done. It retries writes that were rejected temporarily or have an unknown
// outcome, and gives up after stallTimeout without progress.
func (w *writer) drain(ctx context.Context) error {
	delays := backoff.ExponentialBackOff{InitialInterval: initialBackoff, Multiplier: 2, MaxInterval: maxBackoff}
	lastProgress := time.Now()
	for len(w.ops) > 0 {
		retry, err := w.send(ctx)
		if err != nil {
			return err
		}
		if n := len(w.ops) - len(retry.ops); n > 0 {
			w.written += int64(n)
			delays.Reset()
			lastProgress = time.Now()
		}
		w.ops = retry.ops
		if len(w.ops) == 0 {
			break
		}
		if time.Since(lastProgress) > stallTimeout {
			return fmt.Errorf("write to the target: no progress for %v: %w", stallTimeout, retry.cause)
		}
		if !background.Sleep(ctx, delays.NextBackOff()) {
			return ctx.Err()
		}
	}
	return nil
}

// retrySet holds the operations to retry, and the last error among them.
type retrySet struct {
	ops   []quipu.Op
	cause error
}

// send makes one attempt at the queued writes. It returns an error only for a permanent failure.
func (w *writer) send(ctx context.Context) (retrySet, error) {
	results, err := w.to.Batch(ctx, w.ops)
	if err != nil {
		if e, ok := errors.AsType[*quipu.Error](err); ctx.Err() != nil || !ok || !e.Retryable() {
			return retrySet{}, fmt.Errorf("write to the target: %w", err)
		}
		return retrySet{w.ops, err}, nil
	}
	var retry retrySet
	for i := range results {
		op, code := &w.ops[i], results[i].Code
		idRejected := code == quipu.CodeIDAhead || code == quipu.CodeIDExpired
		switch {
		case code == quipu.CodeOK:
		case code == quipu.CodePrecondition:
			// Another client changed the name. Verification will report it.
		case idRejected && !op.Options.ID.IsZero():
			// This machine's clock is wrong. Writing without an ID is better than failing the migration.
			op.Options.ID = quipu.RequestID{}
			retry.ops = append(retry.ops, *op)
			retry.cause = results[i].Err()
		case code.Retryable():
			retry.ops = append(retry.ops, *op)
			retry.cause = results[i].Err()
		default:
			return retrySet{}, fmt.Errorf("%s of %s in the target: %w", op.Kind, displayName(op.Tenant, op.Name), results[i].Err())
		}
	}
	return retry, nil
}
