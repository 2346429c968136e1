package client

import (
	"context"
	"slices"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// AddItems limits each batch to about itemBatchBytes so that it fits in a 4 MiB log entry.
// itemOverhead estimates the encoded size of an operation, excluding its strings.
const (
	itemBatchBytes = 3 << 20
	itemOverhead   = 128
)

// AddItems adds items to a set and returns how many were new. It splits large inputs into several batches, each with its own
// timeout. After a [*BatchError], some items may have been added; adding them again is harmless. To supply request
// IDs, or to add all items or none, use [Client.Atomic].
func (c *Client) AddItems(ctx context.Context, set string, items ...string) (int, error) {
	return c.updateItems(ctx, KindAddItem, set, items)
}

// RemoveItems is like [Client.AddItems], but removes items and returns how many were present.
func (c *Client) RemoveItems(ctx context.Context, set string, items ...string) (int, error) {
	return c.updateItems(ctx, KindRemoveItem, set, items)
}

// updateItems applies one operation of the given kind per item, and returns how many changed the set.
func (c *Client) updateItems(ctx context.Context, kind Kind, set string, items []string) (changed int, err error) {
	errs := make([]error, 0, len(items))
	for len(items) > 0 && err == nil {
		var ops []Op
		for size := 0; len(items) > 0 && len(ops) < MaxBatchOps && size < itemBatchBytes; items = items[1:] {
			ops = append(ops, Op{Kind: kind, Name: set, Member: items[0]})
			size += itemOverhead + len(c.tenant) + len(set) + len(items[0])
		}
		var results []Result
		results, err = c.Batch(ctx, ops)
		for _, r := range results {
			errs = append(errs, r.Err)
			if r.Err == nil && r.Value != r.Old {
				changed++
			}
		}
	}
	for range items {
		errs = append(errs, errSkipped)
	}
	return changed, callError(errs, slices.Contains(errs, nil))
}

var errSkipped = &quipu.Error{Code: quipu.CodeAborted, Message: "not sent, because an earlier item failed"}

// HasItem reports whether a set contains an item.
func (c *Client) HasItem(ctx context.Context, set, item string) (bool, error) {
	r, err := c.Do(ctx, Op{Kind: KindHasItem, Name: set, Member: item})
	return r.MemberExisted, err
}

// Count returns the number of items in a set, or 0 if the set does not exist.
func (c *Client) Count(ctx context.Context, set string) (int64, error) {
	r, err := c.Do(ctx, Op{Kind: KindCount, Name: set})
	return toInteger(r.Value, err)
}
