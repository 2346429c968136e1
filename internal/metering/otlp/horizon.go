package otlp

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/invariants"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

// The hidden names. See the package comment.
const (
	prefix              = naming.HiddenPrefix + "o/"
	horizonName         = prefix + "horizon"
	markName            = prefix + "mark"
	sweepName           = prefix + "sweep"
	streamsName         = prefix + "streams"
	serviceOverflowName = prefix + "overflow"
	timePrefix          = prefix + "t/"
	senderPrefix        = prefix + "p/"
	slicePrefix         = prefix + "d/"
	tombstonePrefix     = prefix + "f/"
	unionPrefix         = prefix + "b/"
	lastPointPrefix     = prefix + "s/"
	lastCatchUpPrefix   = prefix + "c/"
)

// sliceLength is the period whose delta points share a set. It is part of the stored format.
const sliceLength = int64(5 * time.Minute)

func sliceName(start int64) string { return fmt.Sprintf("%s%019d", slicePrefix, start) }

// unchanged returns a precondition that holds if a name is still as a read found it.
func unchanged(read *store.Result) store.Precondition {
	if read.Existed {
		return store.Precondition{Kind: store.IfRevision, Revision: read.Revision}
	}
	return store.Precondition{Kind: store.IfAbsent}
}

// setIfUnchanged returns an operation that sets a name, if it is still as a read found it.
func (b *batch) setIfUnchanged(name string, read *store.Result, value int64) store.Op {
	return store.Op{
		Kind:    store.OpSet,
		Tenant:  b.tenant,
		Name:    name,
		Value:   quipu.Int(value),
		Options: &store.Options{If: unchanged(read)},
	}
}

// raise returns an operation that raises a counter to value, unless it is higher. Concurrent writers do not conflict.
func raise(tenant, name string, value int64) store.Op {
	options := &store.Options{Lower: new(quipu.Int(value)), Clamp: true}
	return store.Op{Kind: store.OpAdd, Tenant: tenant, Name: name, Options: options}
}

// horizonOps returns the operations that must create or move the horizon before the batch is committed, if any.
//
// The horizon advances in generations. When the mark is one retention period old, the horizon moves to shortly before
// the mark, and the mark moves to the present. A stream is thus forgotten only if it was idle while the tenant
// received points, and an outage of any length does not affect the streams that were live when it began.
//
// After log time was rewound, the horizon can be so far ahead that every point is either too old or too new. It then
// moves back to the present, as the ledger's horizon for request IDs does, if a sender's clock confirms the time.
func (b *batch) horizonOps() []store.Op {
	retention := int64(b.cfg.Metering.OTLP.Retention)
	var newest int64
	for i := range b.points {
		if p := &b.points[i]; b.checkTime(p) == Accepted {
			newest = max(newest, p.time)
		}
	}
	mark, horizon := b.setIfUnchanged(markName, &b.mark, b.now), b.setIfUnchanged(horizonName, &b.horizon, 0)
	const skew = int64(limit.MaxClockSkew)
	isCurrent := func(p point) bool { return max(p.time-b.now, b.now-p.time) <= skew }
	switch {
	case b.horizon.Value.Floor()-b.now > skew && slices.ContainsFunc(b.points, isCurrent):
		horizon.Value = quipu.Int(b.now)
		return []store.Op{horizon, mark}
	case newest == 0:
		return nil
	case !b.horizon.Existed:
		horizon.Value = b.horizon.Value
		return []store.Op{horizon, mark}
	case b.mark.Value.Floor()-b.now > retention: // the store's clock was set back
		return []store.Op{mark}
	case b.now-b.mark.Value.Floor() < retention:
		return nil
	}
	// The senders' clocks limit the horizon too, so that a wrong clock in the store cannot move it into the future.
	horizon.Value = quipu.Int(max(b.horizon.Value.Floor(), min(b.mark.Value.Floor(), newest)-retention/4))
	// Adding 0 starts a cleanup, or leaves the position of an unfinished one.
	return []store.Op{horizon, mark, {Kind: store.OpAdd, Tenant: b.tenant, Name: sweepName}}
}

// positionDigits is the length of the prefix of a stream's ID that is stored as the position of the cleanup.
const positionDigits = 15

// sweep does one step of the cleanup, which deletes the state behind the horizon. A step visits more streams than
// a batch can create, so the cleanup keeps up. If it fails, it changes nothing, and a later batch repeats it.
func (b *batch) sweep(ctx context.Context) error {
	if !b.sweepPosition.Existed {
		return nil
	}
	if _, busy := b.sweeping.LoadOrStore(b.tenant, true); busy {
		return nil
	}
	defer b.sweeping.Delete(b.tenant)
	ops, err := b.sweepSlices(ctx)
	if err == nil && len(ops) == 0 {
		ops, err = b.sweepStreams(ctx)
	}
	if err != nil {
		return err
	}
	if invariants.Enabled {
		b.checkSweep(ops)
	}
	_, err = metering.Commit(ctx, b.cfg.Backend, ops, b.watchHorizon())
	return err
}

func (b *batch) watchHorizon() store.Watch {
	return store.Watch{Tenant: b.tenant, Name: horizonName, If: unchanged(&b.horizon)}
}

// sweepSlices returns operations that delete the oldest sets of delta points.
func (b *batch) sweepSlices(ctx context.Context) ([]store.Op, error) {
	const maxSlices = 256
	page, err := b.cfg.Backend.List(ctx, store.ListRequest{
		Target: store.ListHiddenNames, Tenant: b.tenant, Prefix: slicePrefix, Limit: maxSlices,
	})
	var ops []store.Op
	for _, e := range page.Entries {
		if e.Name < sliceName(b.horizon.Value.Floor()-b.horizon.Value.Floor()%sliceLength) {
			ops = append(ops, store.Op{Kind: store.OpDelete, Tenant: b.tenant, Name: e.Name})
		}
	}
	return ops, err
}

// sweepStreams returns operations that delete the idle streams, senders and targets in the next page, and update
// the position.
func (b *batch) sweepStreams(ctx context.Context) ([]store.Op, error) {
	page, err := b.cfg.Backend.List(ctx, store.ListRequest{
		Target: store.ListHiddenNames, Tenant: b.tenant, Prefix: timePrefix, Limit: limit.ListPage,
		After: fmt.Sprintf("%s%0*x", timePrefix, positionDigits, b.sweepPosition.Value.Floor()),
	})
	if err != nil {
		return nil, err
	}
	var ops []store.Op
	var deleted int64
	space, starts := groupBytes, make(map[string]int64) // by sender, the latest start time of a deleted stream
	for _, e := range page.Entries {
		active, err := lastActive(&e)
		if err != nil {
			b.logFailure(b.tenant, "delete expired state", err) // the other streams must still be deleted
			continue
		}
		if active >= b.horizon.Value.Floor() {
			continue
		}
		// A sender takes the most operations: its record, its tombstone and its other names.
		if space -= (2 + len(senderSuffixes)) * maxStateOpBytes(b.tenant); space < 0 {
			page.More, page.After = true, e.Name
			break
		}
		// The precondition fails if a point has arrived since the listing.
		idle := &store.Options{If: store.Precondition{Kind: store.IfRevision, Revision: e.Revision}}
		ops = append(ops, store.Op{Kind: store.OpDelete, Tenant: b.tenant, Name: e.Name, Options: idle})
		id := strings.TrimPrefix(e.Name, timePrefix)
		if len(id) == senderIDLength {
			ops = b.forgetSender(ops, id)
			continue
		}
		deleted++
		if len(id) > 2*hashBytes {
			sender, item := id[2*hashBytes:][:senderIDLength], id[2*hashBytes+senderIDLength:]
			start, _ := strconv.ParseInt(item, startBase, 64)
			starts[sender] = max(starts[sender], start)
			ops = append(ops, store.Op{Kind: store.OpRemoveField, Tenant: b.tenant, Name: startsName(sender), Member: item})
		}
	}
	cutoffs, err := b.raiseCutoffs(ctx, starts)
	if err != nil {
		return nil, err
	}
	ops = append(cutoffs, ops...) // the deletion of a sender must come later
	position := store.Op{
		Kind: store.OpDelete, Tenant: b.tenant, Name: sweepName, Options: &store.Options{If: unchanged(&b.sweepPosition)},
	}
	if page.More {
		var after int64
		if _, err := fmt.Sscanf(strings.TrimPrefix(page.After, timePrefix), "%15x", &after); err != nil {
			return nil, err
		}
		position.Kind, position.Value = store.OpSet, quipu.Int(after)
	}
	subtractDeleted := store.Op{Kind: store.OpAdd, Tenant: b.tenant, Name: streamsName, Value: quipu.Int(-deleted)}
	return append(ops, position, subtractDeleted), nil
}

// lastActive returns the time that the horizon must pass before a name with timePrefix is deleted.
func lastActive(e *store.ListEntry) (int64, error) {
	if strings.HasSuffix(e.Name, targetSuffix) {
		return unpackCensus(e.Packed).time, nil
	}
	s, err := unpack(e.Name, e.Packed)
	return s.time, err
}
