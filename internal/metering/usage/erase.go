package usage

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

// A subject can have more rollups than one commit can delete. Its erasure therefore has three steps:
//
//  1. Set the subject's tombstone to inProgress. From then on, its events are rejected, and reports omit it.
//  2. Delete its rollups. Each commit also records how far the search has come, so that a retry continues from there.
//  3. Set the tombstone to the current time. Events that are dated from then on count again.
//
// The commits of steps 2 and 3 watch the tombstone, so a slow request cannot delete what was counted after step 3.
const (
	tombstonePrefix = naming.HiddenPrefix + "x/"
	progressSuffix  = "/progress"
	inProgress      = math.MaxInt64
)

// tombstoneName returns the name of a counter that outlasts the erasure, and so must not contain the subject.
func tombstoneName(subject string) string {
	return fmt.Sprintf("%s%x", tombstonePrefix, sha256.Sum256([]byte(subject)))
}

// erasure is the content of a tombstone. It is zero for a subject that was never erased.
type erasure struct {
	end      int64 // in Unix milliseconds, or inProgress
	revision uint64
}

// covers reports whether the erasure rejects an event with the given time.
func (e erasure) covers(t time.Time) bool { return e.end != 0 && t.UnixMilli() < e.end }

// readErasures returns the erasures of the given subjects, which may repeat or be empty.
func readErasures(ctx context.Context, r store.Reader, c *metering.Calendar, subjects []string) (map[string]erasure, error) {
	erasures := make(map[string]erasure)
	if !c.HasErasures {
		return erasures, nil
	}
	subjects = slices.Compact(slices.Sorted(slices.Values(subjects)))
	reads := make([]store.Op, len(subjects))
	for i, subject := range subjects {
		reads[i] = store.Op{Kind: store.KindGet, Tenant: c.Tenant, Name: tombstoneName(subject)}
	}
	results, err := metering.ReadAll(ctx, r, reads...)
	for i, tombstone := range results {
		if tombstone.Existed {
			erasures[subjects[i]] = erasure{tombstone.Value.Floor(), tombstone.Revision}
		}
	}
	return erasures, err
}

// Erase deletes the history of a subject, also in closed periods. The totals and the history of its series keep its share.
// Erase fixes the time zone.
//
// An error has the outcome "unknown" if the erasure has begun. The call must then be repeated until it succeeds.
func Erase(ctx context.Context, b metering.Backend, cfg *metering.Config, tenant, subject string) error {
	if err := ValidateSubject(subject); err != nil {
		return err
	}
	e := &eraser{backend: b, tenant: tenant, subject: subject, tombstone: tombstoneName(subject)}
	if err := retryIfOutdated(func() error { return e.begin(ctx, cfg) }); err != nil {
		return err
	}
	// If the watch fails, another request has completed the erasure, or deleted the tenant.
	if err := e.run(ctx); err != nil && !errors.Is(err, quipu.ErrPrecondition) {
		const message = "the erasure has begun but is incomplete; repeat the request to continue it"
		return &quipu.Error{Code: quipu.CodeUnknown, Message: message, Cause: err}
	}
	return nil
}

// eraser holds the state of one call to Erase.
type eraser struct {
	backend                    metering.Backend
	tenant, subject, tombstone string
	revision                   uint64 // of the tombstone
}

// begin starts the erasure unless it is in progress, and sets e.revision.
func (e *eraser) begin(ctx context.Context, cfg *metering.Config) error {
	c, err := metering.FixCalendar(ctx, e.backend, cfg, e.tenant)
	if err != nil {
		return err
	}
	erasures, err := readErasures(ctx, e.backend, c, []string{e.subject})
	if earlier := erasures[e.subject]; err != nil || earlier.end == inProgress {
		e.revision = earlier.revision
		return err
	}
	ops := []store.Op{e.setTombstone(inProgress, store.Expiry{Mode: store.ExpiryRemove}), c.ErasureOp()}
	results, err := commitWithCalendar(ctx, e.backend, c, ops)
	if err == nil {
		e.revision = results[0].Revision
	}
	return err
}

// run deletes the subject's rollups, and completes the erasure.
func (e *eraser) run(ctx context.Context) error {
	const rollupsPerRead, deletesPerCommit, readsPerCommit = 100, 100, 100
	progress := e.tombstone + progressSuffix
	req := store.ListRequest{Target: store.ListHiddenNames, Tenant: e.tenant, Prefix: metering.SubjectRollupPrefix, Limit: rollupsPerRead}
	positions := store.ListRequest{Target: store.ListItems, Tenant: e.tenant, Name: progress}
	err := metering.Scan(ctx, e.backend, positions, func(position *store.ListEntry) error {
		req.After = naming.HiddenPrefix + position.Name
		return nil
	})
	var ops []store.Op
	for reads := 1; err == nil; reads++ {
		var page store.ListPage
		if page, err = e.backend.List(ctx, req); err != nil {
			break
		}
		if ops, req.After = e.appendDeletes(ops, &page); !page.More {
			// The tombstone must outlast every event that it can reject.
			end := e.setTombstone(page.Now, store.Expiry{Mode: store.ExpirySet, Ms: (limit.MaxEventAge + day).Milliseconds()})
			return e.commit(ctx, append(ops, e.op(store.KindDelete, progress), end))
		}
		if len(ops) >= deletesPerCommit || reads%readsPerCommit == 0 {
			// A position that is cut to fit in an item is earlier, and therefore safe.
			position, save := strings.TrimPrefix(req.After, naming.HiddenPrefix), e.op(store.KindAddItem, progress)
			save.Member = strings.ToValidUTF8(position[:min(len(position), quipu.MaxNameBytes)], "")
			err, ops = e.commit(ctx, append(ops, save)), nil
		}
	}
	return err
}

// appendDeletes appends an operation for each of the subject's rollups in page. next is the name after which its next
// rollup can be.
func (e *eraser) appendDeletes(ops []store.Op, page *store.ListPage) (_ []store.Op, next string) {
	next = page.After
	for _, entry := range page.Entries {
		rollup, ok := metering.ParseRollup(entry.Name)
		if !ok {
			continue
		}
		if rollup.Subject == e.subject {
			ops = append(ops, e.op(store.KindDelete, entry.Name))
		} else if rollup.Subject > e.subject {
			rollup.Parent = rollup.Parent.Add(time.Second)
		}
		rollup.Subject = e.subject
		next = max(next, rollup.SubjectPrefix())
	}
	return ops, next
}

func (e *eraser) commit(ctx context.Context, ops []store.Op) error {
	unchanged := store.Watch{Tenant: e.tenant, Name: e.tombstone, If: store.Precondition{Kind: store.IfRevision, Revision: e.revision}}
	_, err := metering.Commit(ctx, e.backend, ops, unchanged)
	return err
}

func (e *eraser) op(kind store.Kind, name string) store.Op {
	return store.Op{Kind: kind, Tenant: e.tenant, Name: name}
}

func (e *eraser) setTombstone(end int64, expiry store.Expiry) store.Op {
	op := e.op(store.KindSet, e.tombstone)
	op.Value, op.Options = quipu.Int(end), &store.Options{Expiry: expiry}
	return op
}
