// Package scrape exposes a tenant's counters and set sizes in the Prometheus text format, version 0.0.4.
//
// [Read] collects all series before anything is written, so a failed read never produces a partial response. The
// series that a name becomes depends only on that name and its type. A series therefore never switches to the value
// of another name, and two names never become the same series. Only the TYPE lines depend on other names.
package scrape

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// Request describes one scrape.
type Request struct {
	Tenant string
	// Prefix selects the names that start with it.
	Prefix string
	// Labels selects series by the labels that they have in the output, and a series with a reserved metric name also by
	// its stored labels. It cannot select buckets.
	Labels metering.LabelFilter
	// MaxIdle, if positive, hides the series that have not been written for at least this long. It must be less than
	// 100 days.
	MaxIdle time.Duration
	// Markers receives the writes that MaxIdle needs. The caller of the scrape needs no permission for them.
	Markers metering.Backend
	// ReadTimeout, if positive, limits each read. A scrape needs one read per limit.ListPage names.
	ReadTimeout time.Duration
	// Reserve, if not nil, is called to reserve more bytes of memory. An error ends the scrape.
	Reserve func(bytes int) error
	// ExpectedNames sizes the first reservation. Concurrent scrapes then wait their turn, instead of each holding a
	// part of the memory.
	ExpectedNames int
}

// Snapshot holds the series of one scrape. It is not safe for concurrent use.
type Snapshot struct {
	families   map[string]*family // by metric name
	histograms []*histogram       // in the order of the listing
	byKey      map[histogramKey]*histogram
	bytes      int // estimated size
}

func newSnapshot() *Snapshot {
	return &Snapshot{families: make(map[string]*family), byKey: make(map[histogramKey]*histogram)}
}

// Estimates of memory use in bytes, without the text of names.
const (
	sampleBytes    = 80
	familyBytes    = 160
	histogramBytes = 220
	// garbageFactor leaves space for the garbage of reading and parsing.
	garbageFactor = 2
	// baseBytes covers a page of the listing, the output buffer and a compressor.
	baseBytes = 2 << 20
)

// Read returns the series that req selects. r must be linearizable: each value then reflects all writes that were
// acknowledged before the call. The series of one histogram are from a single point in time, but other series may
// be from different points.
func Read(ctx context.Context, r store.Reader, req Request) (*Snapshot, error) {
	if req.Labels[boundLabel] != nil {
		return nil, quipu.Invalid("label", "cannot select by %s, because a histogram needs all its buckets", boundLabel)
	}
	if req.ReadTimeout > 0 {
		r = timeoutReader{r, req.ReadTimeout}
	}
	memory := reservation{reserve: req.Reserve}
	expected, err := expectedBytes(ctx, r, &req)
	if err == nil {
		err = memory.grow(withOverhead(expected))
	}
	if err != nil && !errors.Is(err, quipu.ErrTooLarge) { // the scrape may need less than expected
		return nil, err
	}
	// A read of an absent name returns the log time, and the number of the last operation as its revision.
	start, err := metering.ReadOne(ctx, r, store.Op{Kind: store.OpStat, Tenant: req.Tenant, Name: markerPrefix})
	if err != nil {
		return nil, err
	}
	idle, err := readMarkers(ctx, r, &req, start.Now)
	if err != nil {
		return nil, err
	}
	s := newSnapshot()
	var lastName string
	err = metering.Scan(ctx, r, store.ListRequest{Tenant: req.Tenant, Prefix: req.Prefix}, func(e *store.ListEntry) error {
		lastName = e.Name
		s.add(e, req.Labels, idle.before)
		if baseBytes+s.bytes*garbageFactor > memory.bytes {
			return memory.grow(withOverhead(s.bytes))
		}
		return nil
	})
	if errors.Is(err, quipu.ErrTooLarge) {
		return nil, &quipu.Error{Code: quipu.CodeTooLarge, Field: "prefix", Message: fmt.Sprintf(
			"the series up to %q already need more memory than the node's --memory-limit allows: "+
				"scrape the tenant in parts with prefix=, or raise the limit", lastName)}
	}
	if err == nil {
		err = s.reread(ctx, r, &req, start.Revision)
	}
	if err != nil {
		return nil, err
	}
	for _, h := range s.histograms {
		if h.revision() < idle.before {
			h.omit()
		}
	}
	idle.writeMarker(ctx, &req, lastName)
	return s, nil
}

// expectedBytes estimates the size of the snapshot from its first few names. It returns 0 for a small scrape.
func expectedBytes(ctx context.Context, r store.Reader, req *Request) (int, error) {
	const sampleNames = 32 // few enough to need no reservation
	if req.ExpectedNames <= sampleNames {
		return 0, nil
	}
	page, err := r.List(ctx, store.ListRequest{Tenant: req.Tenant, Prefix: req.Prefix, Limit: sampleNames})
	if err != nil || !page.More {
		return 0, err
	}
	s := newSnapshot()
	for i := range page.Entries {
		s.add(&page.Entries[i], req.Labels, 0 /* idleBefore */)
	}
	return s.bytes / sampleNames * req.ExpectedNames, nil
}

// withOverhead returns the reservation for a snapshot of the given size, with space to grow.
func withOverhead(bytes int) int { return (baseBytes + bytes*garbageFactor) / 16 * 17 }

type reservation struct {
	reserve func(bytes int) error
	bytes   int
}

func (r *reservation) grow(total int) error {
	if r.reserve != nil {
		if err := r.reserve(total - r.bytes); err != nil {
			return err
		}
	}
	r.bytes = total
	return nil
}

// timeoutReader limits the duration of each Read and List.
type timeoutReader struct {
	store.Reader
	timeout time.Duration
}

func (r timeoutReader) Read(ctx context.Context, ops []store.Op, results []store.Result) error {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	return r.Reader.Read(ctx, ops, results)
}

func (r timeoutReader) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	if err := ctx.Err(); err != nil { // a read from memory does not check the context
		return store.ListPage{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	return r.Reader.List(ctx, req)
}
