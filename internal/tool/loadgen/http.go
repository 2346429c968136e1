package loadgen

import (
	"context"
	"errors"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
)

// httpSender sends each batch of adds as one HTTP request. It has its own client, so that it shares no request.
type httpSender struct {
	client     *client.Client
	requestIDs bool
	ops        []client.Op // reused between batches
}

func (h *httpSender) Close() { h.client.CloseIdle() }

func (h *httpSender) add(ctx context.Context, names []string) (acknowledged, rejected int, err error) {
	h.ops = h.ops[:0]
	for _, name := range names {
		op := client.Op{Kind: client.KindAdd, Name: name, Value: quipu.Int(1)}
		if h.requestIDs {
			op.ID = h.client.NewID()
		}
		h.ops = append(h.ops, op)
	}
	results, err := h.client.Batch(ctx, h.ops)
	for _, r := range results {
		switch {
		case r.Err == nil:
			acknowledged++
		case !errors.Is(r.Err, quipu.ErrUnknown):
			rejected++
		}
	}
	return acknowledged, rejected, err
}
