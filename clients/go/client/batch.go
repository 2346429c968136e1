package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/wire"
)

// Do runs one operation of a kind that [Client.Batch] supports. An empty op.Tenant means the client's tenant.
// The result's code always matches the error. If the server rejects the operation, the result also holds the
// current value.
//
// The server does not report every part of a result. Kind is always zero, and Existed is set only for KindGet.
// Now is set only for a name that expires.
func (c *Client) Do(ctx context.Context, op store.Op) (store.Result, error) {
	results, err := c.batch(ctx, []store.Op{op}, false)
	if opErr, ok := errors.AsType[*opError](err); ok && opErr.err.Code == quipu.CodeTooManyNames {
		return results[0], opErr.err // the message names the tenant and the limit
	} else if err != nil && !ok {
		return store.Result{Code: errorCode(err)}, err
	}
	return results[0], results[0].Err()
}

// Batch runs up to [MaxBatchOps] operations in order. They succeed or fail independently, so the
// caller must check each result. A result accounts for all of the client's attempts. Batch returns an
// error only if the whole call failed, and the error's outcome then applies to every operation. With a
// table store, the order holds within each tenant, and other calls may interleave with a large batch.
//
// The supported kinds are KindGet, KindAdd, KindSet, KindReset, KindDelete, KindExpire, KindAddItem,
// KindRemoveItem, KindGetField, KindAddField, KindSetField and KindRemoveField.
//
// A request ID identifies one write to a name, even within a batch. A second, identical write with that
// ID is a replay, and a different write fails with CodeIDReused.
func (c *Client) Batch(ctx context.Context, ops []store.Op) ([]store.Result, error) {
	results, err := c.batch(ctx, ops, false)
	if opErr := (*opError)(nil); errors.As(err, &opErr) {
		return results, nil
	}
	return results, err
}

// Atomic is like [Client.Batch], but applies either all operations or none. If an operation is
// rejected, Atomic returns its error, and the results show which operation it was. If any write has an
// explicit request ID, all writes must have one, and writes to the same name need different ones. With a table
// store, the operations must be in one tenant ([quipu.ErrUnsupported]) and fit in 512 KiB ([quipu.ErrTooLarge]).
func (c *Client) Atomic(ctx context.Context, ops []store.Op) ([]store.Result, error) {
	results, err := c.batch(ctx, ops, true)
	if opErr := (*opError)(nil); errors.As(err, &opErr) {
		return results, opErr.err
	}
	return results, err
}

func (c *Client) batch(ctx context.Context, ops []store.Op, atomic bool) ([]store.Result, error) {
	if len(ops) == 0 {
		return nil, nil
	}
	if len(ops) > MaxBatchOps {
		message := fmt.Sprintf("batch has %d operations: the limit is %d", len(ops), MaxBatchOps)
		return nil, &quipu.Error{Code: quipu.CodeTooLarge, Field: "ops", Message: message}
	}

	// Encode and validate the operations.
	wireOps := make([]wire.Op, len(ops))
	writes, withID := 0, 0
	for i := range ops {
		var err error
		if wireOps[i], err = wire.NewOp(&ops[i], c.config.Tenant, c.hidden); err != nil {
			return nil, fmt.Errorf("operation %d: %w", i, err)
		}
		if !ops[i].Kind.IsRead() {
			writes++
		}
		if wireOps[i].Key != nil {
			withID++
		}
	}
	if atomic && withID > 0 && withID < writes {
		return nil, quipu.Invalid("key", "must be set on all writes in an atomic batch, or on none")
	}
	body, err := json.Marshal(wireOps)
	if err != nil {
		return nil, err
	}

	// Build the request.
	r := request{method: http.MethodPost, path: "/v1/batch", body: body, readOnly: writes == 0, idempotent: withID == writes}
	query := url.Values{}
	if atomic {
		query.Set("atomic", "true")
	} else if writes == 0 {
		query, r.stale = c.readQuery(), c.stale
	}
	if c.hidden {
		query.Set("hidden", "true")
	}
	if len(query) > 0 {
		r.path += "?" + query.Encode()
	}
	if withID < writes && !c.config.NoIDs {
		// The server applies this key to every write that has no request ID.
		r.key, r.idempotent = c.ids.Next().String(), true
	}

	// Send it, merging the results of all attempts.
	tracker := outcomeTracker{ops: ops, idempotent: r.idempotent}
	r.handleResponse = func(status int, payload []byte, maybeApplied bool) error {
		results, err := decodeResults(payload, ops, &tracker.nameLimitMessage)
		if err != nil {
			return statusError(status, payload, err)
		}
		return tracker.merge(results, maybeApplied)
	}
	err = c.send(ctx, &r)
	if opErr := (*opError)(nil); err != nil && !errors.As(err, &opErr) {
		return tracker.fail(err)
	}
	return tracker.results, err
}

// decodeResults parses the response to a batch. It fails unless the body is an array with one result
// per operation. Any other body is an error response or does not come from Quipu. It stores the server's
// message for the first operation that exceeded a name limit in nameLimitMessage.
func decodeResults(payload []byte, ops []store.Op, nameLimitMessage *string) ([]store.Result, error) {
	var wireResults []wire.Result
	if err := json.Unmarshal(payload, &wireResults); err != nil {
		return nil, fmt.Errorf("decode response: %w", err)
	}
	if len(wireResults) != len(ops) {
		return nil, fmt.Errorf("decode response: got %d results for %d operations", len(wireResults), len(ops))
	}
	results := make([]store.Result, len(wireResults))
	for i, r := range wireResults {
		out := &results[i]
		*out = store.Result{
			Replayed: r.Replayed, Value: r.Value, Revision: r.Revision, ExpireAt: r.ExpireAtMs, Now: r.ExpireAtMs - r.TTLMs,
		}
		out.Old, out.Existed, out.MemberExisted = r.Old, r.Existed, r.MemberExisted
		switch {
		case r.Error != nil:
			out.Code = codeOf(r.Error.Type)
			if out.Code == quipu.CodeTooManyNames && *nameLimitMessage == "" {
				*nameLimitMessage = r.Error.Detail
			}
		case r.Outcome != quipu.Applied.String():
			out.Code = quipu.CodeUnknown
		default:
			out.Changed = ops[i].Kind.Accepts(store.ArgDelta|store.ArgValue) || r.Changed != nil && *r.Changed
		}
	}
	return results, nil
}

var codesByName = func() map[string]quipu.Code {
	m := make(map[string]quipu.Code)
	for c := quipu.CodeOK; c <= quipu.CodeUnknown; c++ {
		m[c.String()] = c
	}
	delete(m, "invalid-code")
	return m
}()

// codeOf maps an RFC 9457 problem type to a code. An unrecognized type maps to CodeUnknown, which is
// the safe assumption.
func codeOf(problemType string) quipu.Code {
	if c, ok := codesByName[strings.TrimPrefix(problemType, quipu.ProblemPrefix)]; ok && c != quipu.CodeOK {
		return c
	}
	return quipu.CodeUnknown
}
