package strict

import (
	"context"
	"fmt"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Post carries out an operation without a request id that belongs to an entry of a journal:
// once, for ever. Where it was carried out before, the result is the first one; it is unknown,
// and Replayed, if a later entry was posted since.
func (c *Counters) Post(ctx context.Context, n registry.Name, op quipu.Op, p registry.Posting) quipu.Result {
	var b store.Batch
	b.Add(&op, 0, false)
	m, err := c.left.Lock(ctx, n)
	if err != nil {
		return quipu.Result{Code: quipu.CodeDeadline}
	}
	defer c.left.Unlock(n)
	if code := c.apply(ctx, n, m, &b, p); code != quipu.CodeOK {
		return quipu.Result{Code: code}
	}
	return b.Results[0].Result
}

// findPosted returns the answer to an operation if its entry, or a later one, was posted.
func (c *Counters) findPosted(ctx context.Context, key table.Key, p registry.Posting) (*quipu.Result, error) {
	contents, err := c.table.Read(ctx, []table.Read{p.Read(key)})
	if err != nil || len(contents[0].Guarded) == 0 {
		return nil, err
	}
	posted, code, answer, err := p.Posted(contents[0].Guarded[0].Value)
	if err != nil || !posted {
		return nil, err
	}
	if code == quipu.CodeUnknown {
		return &quipu.Result{Code: code, Replayed: true}, nil
	}
	kept, err := decodeID(answer)
	if err != nil {
		return nil, fmt.Errorf("an operation that was posted: %w", err)
	}
	first := kept.Result
	first.Code, first.Replayed = code, true
	return &first, nil
}
