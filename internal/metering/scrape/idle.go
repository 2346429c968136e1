package scrape

import (
	"context"
	"fmt"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

// A name has a revision, but no time of its last write. Markers relate the two, so that writes pay nothing for
// Request.MaxIdle. A marker is a hidden counter that a scrape creates and nothing changes. A name with a lower
// revision than a marker has not been written since the marker was created. The marker's value is its time to live in
// milliseconds, so its expiry minus its value is the log time of its creation.
//
// A marker is named s/<interval>/<slot>: the slot is the log time divided by the interval. The interval is a power of
// two minutes, and grows with MaxIdle. The names thus bound the number of a tenant's markers at 33 for each of 15
// intervals, whatever the scrapers request.
const (
	markerPrefix = naming.HiddenPrefix + "s/"
	// MaxIdle spans at most markersPerIdle intervals. A marker lives twice as long.
	markersPerIdle = 16
	// markerTimeout limits how long a marker can delay a scrape.
	markerTimeout = time.Second
)

// idleState is the result of reading the markers. The zero value hides nothing and writes nothing.
type idleState struct {
	before uint64 // names with a lower revision are idle
	marker string // the marker of the current slot, if it does not exist
	ttl    time.Duration
}

// readMarkers reads a tenant's markers. now is the log time in milliseconds.
func readMarkers(ctx context.Context, r store.Reader, req *Request, now int64) (idleState, error) {
	if req.MaxIdle <= 0 || quipu.IsReserved(req.Tenant) {
		return idleState{}, nil
	}
	interval := time.Minute
	for interval*markersPerIdle < req.MaxIdle {
		interval *= 2
	}
	state := idleState{
		marker: fmt.Sprintf("%s%d/%d", markerPrefix, interval/time.Minute, now/interval.Milliseconds()),
		ttl:    2 * markersPerIdle * interval,
	}
	markers := store.ListRequest{Target: store.ListHiddenNames, Tenant: req.Tenant, Prefix: markerPrefix}
	err := metering.Scan(ctx, r, markers, func(e *store.ListEntry) error {
		if e.Name == state.marker {
			state.marker = ""
		}
		if created := e.ExpireAt - e.Value.Floor(); e.ExpireAt != 0 && now-created >= req.MaxIdle.Milliseconds() {
			state.before = max(state.before, e.Revision)
		}
		return nil
	})
	return state, err
}

// writeMarker creates the marker of the current slot, if the listed name still exists. It therefore never creates a
// tenant. It ignores failures, because a missing marker only keeps idle series visible for longer.
func (s *idleState) writeMarker(ctx context.Context, req *Request, listedName string) {
	if s.marker == "" || listedName == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, markerTimeout)
	defer cancel()
	ttl := s.ttl.Milliseconds()
	op := store.Op{Kind: store.OpSet, Tenant: req.Tenant, Name: s.marker, Value: quipu.Int(ttl), Options: &store.Options{
		If: store.Precondition{Kind: store.IfAbsent}, Expiry: store.Expiry{Mode: store.ExpirySet, Ms: ttl},
	}}
	exists := store.Watch{Tenant: req.Tenant, Name: listedName, If: store.Precondition{Kind: store.IfExists}}
	_, _ = metering.Commit(ctx, req.Markers, []store.Op{op}, exists)
}
