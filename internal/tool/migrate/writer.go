package migrate

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cenkalti/backoff/v5"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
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

// writer batches writes to the target. Every write has a request ID or is guarded by a revision, because a partitioned
// node may hold an unacknowledged attempt and apply it long after clients have moved to the target.
type writer struct {
	to      *client.Client
	ops     []client.Op
	guarded []client.Op // of one tenant; sent only after ops are done
	written int64
}

// put queues op, and flushes if the batch is full.
func (w *writer) put(ctx context.Context, op client.Op) error {
	op.ID = w.to.NewID()
	return w.enqueue(ctx, &w.ops, op)
}

// putGuarded is like put for an operation that overwrites a field or the expiry of an existing set or hash. It follows
// all earlier calls to put, and is skipped if the name no longer exists.
//
// Such an operation needs a precondition, for the reason given at ifUnchanged. A field has no revision, and the
// migration's own writes change the revision of its hash. The writer therefore reads the revisions again, and then
// sends the operations in one atomic batch that requires those revisions.
func (w *writer) putGuarded(ctx context.Context, op client.Op) error {
	if len(w.guarded) > 0 && w.guarded[0].Tenant != op.Tenant { // a table store limits an atomic batch to one tenant
		if err := w.flush(ctx); err != nil {
			return err
		}
	}
	return w.enqueue(ctx, &w.guarded, op)
}

func (w *writer) enqueue(ctx context.Context, queue *[]client.Op, op client.Op) error {
	*queue = append(*queue, op)
	if len(*queue) < batchOps {
		return nil
	}
	return w.flush(ctx)
}

// flush returns once all queued writes are done.
func (w *writer) flush(ctx context.Context) error {
	if err := w.drain(ctx, w.send); err != nil {
		return err
	}
	w.ops, w.guarded = w.guarded, nil
	return w.drain(ctx, w.sendGuarded)
}

// drain calls send until w.ops are done. It retries writes that were rejected temporarily or have an unknown
// outcome, and gives up after stallTimeout without progress.
func (w *writer) drain(ctx context.Context, send func(context.Context) (retrySet, error)) error {
	delays := backoff.ExponentialBackOff{InitialInterval: initialBackoff, Multiplier: 2, MaxInterval: maxBackoff}
	lastProgress := time.Now()
	for len(w.ops) > 0 {
		retry, err := send(ctx)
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
	ops   []client.Op
	cause error
}

// retryAll handles the failure of a whole request for ops. It returns an error if the failure is permanent.
func retryAll(ctx context.Context, ops []client.Op, err error) (retrySet, error) {
	if ctx.Err() != nil || !isRetryable(err) {
		return retrySet{}, fmt.Errorf("write to the target: %w", err)
	}
	return retrySet{ops, err}, nil
}

func isRetryable(err error) bool {
	e, ok := errors.AsType[*quipu.Error](err)
	return ok && e.Retryable()
}

// send makes one attempt at the queued writes. It returns an error only for a permanent failure.
func (w *writer) send(ctx context.Context) (retrySet, error) {
	results, err := w.to.Batch(ctx, w.ops)
	if errors.Is(err, quipu.ErrInvalid) { // one malformed operation fails all, so do not blame the first
		return retrySet{}, fmt.Errorf("write to the target: %w", err)
	}
	var retry retrySet
	for i, op := range w.ops {
		err := results[i].Err
		idRejected := errors.Is(err, quipu.ErrIDAhead) || errors.Is(err, quipu.ErrIDExpired)
		switch {
		case err == nil:
			continue
		case errors.Is(err, quipu.ErrPrecondition):
			continue // Another client changed the name. Verification will report it.
		case idRejected && op.ID != "":
			// This machine's clock is wrong. Writing without an ID is better than failing the migration.
			op.ID = ""
		case !isRetryable(err):
			return retrySet{}, fmt.Errorf("%s of %s in the target: %w", op.Kind, displayName(op.Tenant, op.Name), err)
		}
		retry.ops = append(retry.ops, op)
		retry.cause = err
	}
	return retry, nil
}

// sendGuarded is like send for the operations of putGuarded.
func (w *writer) sendGuarded(ctx context.Context) (retrySet, error) {
	ops, err := w.withRevisions(ctx, w.ops)
	if err != nil {
		return retryAll(ctx, w.ops, err)
	}
	switch _, err := w.to.Atomic(ctx, ops); {
	case errors.Is(err, quipu.ErrPrecondition): // for example, one of the names has just expired
		return retrySet{ops, err}, nil
	case err != nil:
		return retryAll(ctx, ops, err)
	}
	return retrySet{}, nil
}

// withRevisions returns the operations whose names exist. The first operation on each name requires its current revision.
func (w *writer) withRevisions(ctx context.Context, ops []client.Op) ([]client.Op, error) {
	reads := make([]client.Op, len(ops))
	for i, op := range ops {
		reads[i] = client.Op{Kind: client.KindGet, Tenant: op.Tenant, Name: op.Name}
	}
	results, err := readAnyKind(ctx, w.to, reads)
	if err != nil {
		return nil, err
	}
	var existing []client.Op
	var current *client.Result
	for i, op := range ops {
		if i == 0 || op.Name != ops[i-1].Name { // the operations on a name are consecutive
			current = &results[i]
			op.IfRevision = &current.Revision
		}
		// KindGet fails on a set or hash, but still reports the revision. If it succeeds, the set or hash is gone.
		if current.Err != nil {
			existing = append(existing, op)
		}
	}
	return existing, nil
}
