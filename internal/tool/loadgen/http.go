package loadgen

import (
	"context"
	"errors"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// httpSender sends each batch of adds as one HTTP request.
type httpSender struct {
	client     *client.Client
	requestIDs bool
	ops        []store.Op // reused between batches
}

func (h *httpSender) Close() { h.client.CloseIdle() }

func (h *httpSender) add(ctx context.Context, names []string) (acknowledged, rejected int, err error) {
	h.ops = h.ops[:0]
	for _, name := range names {
		op := store.Op{Kind: store.KindAdd, Name: name, Value: quipu.Int(1)}
		if h.requestIDs {
			op.Options = &store.Options{ID: h.client.NewID()}
		}
		h.ops = append(h.ops, op)
	}
	results, err := h.client.Batch(ctx, h.ops)
	if err != nil {
		if e, ok := errors.AsType[*quipu.Error](err); ok && e.Outcome() == quipu.NotApplied {
			rejected = len(names)
		}
		return 0, rejected, err
	}
	for i := range results {
		switch results[i].Outcome() {
		case quipu.Applied:
			acknowledged++
		case quipu.NotApplied:
			rejected++
		}
		if e := results[i].Err(); e != nil {
			err = e
		}
	}
	return acknowledged, rejected, err
}
