package tablestore

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// own keeps the node's own counters from holding up those of others, with which they ride
// in a batch once a second. While all is well they share its calls to the database. When
// one of them fails they go apart, one batch a second with a short deadline, and all others
// without them, until that has gone well.
type own struct {
	apart atomic.Bool
	next  atomic.Int64 // when they may be tried again, in ms
}

const (
	// ownDeadline bounds a try, ownPause is the time between two.
	ownDeadline = 250 * time.Millisecond
	ownPause    = time.Second
)

// own reports whether the part counts what the node itself does.
func (p *part) own() bool { return p.name.Of(quipu.NodeTenant) && !p.reads }

// isOwn reports whether the record is one of the node's own counters.
func isOwn(r store.Record) bool { return r.Op.Tenant == quipu.NodeTenant }

// failed reports whether something of the part may go well another time.
func (p *part) failed() bool {
	return slices.ContainsFunc(p.records, func(i int) bool { return p.job.batch.Results[i].Code.Retryable() })
}

// try reports whether they may be counted now, if they are apart.
func (o *own) try(now time.Time) bool {
	next := o.next.Load()
	return now.UnixMilli() >= next && o.next.CompareAndSwap(next, now.Add(ownPause).UnixMilli())
}

// runOwn runs parts that are apart.
func (s *Store) runOwn(ctx context.Context, parts []*part) {
	if !s.own.try(s.cfg.Now()) {
		refuseBusy(parts)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, ownDeadline)
	defer cancel()
	s.runSums(ctx, parts)
	if !slices.ContainsFunc(parts, (*part).failed) {
		s.own.apart.Store(false) // only now: others don't wait for the try
	}
}

func refuseBusy(parts []*part) {
	for _, p := range parts {
		p.refuse(quipu.CodeBusy)
	}
}
