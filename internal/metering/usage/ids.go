package usage

import (
	"context"
	"math/bits"
	"strconv"
	"time"

	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// The records of accepted events are the fields of a few numbered hashes. A hash expires as a
// whole, which costs much less than an expiry for each record.
//
// A group requires an event's record to be absent from every listed hash, adds it to the newest,
// and raises the expiry of that hash. Rotation opens another hash, so that the previous one gets no
// more writes and can expire. The hash of a record does not depend on the event's time, or else a
// retry with another time would count twice.
//
// The list is stored in the calendar, so the calendar's watch stops a group that was built from an earlier list.
const (
	listedField = "ids/listed"
	newestField = "ids/newest"
	openedField = "ids/opened"

	// maxIDHashes bounds the lookups per event. There are more than two hashes only after the age limit was lowered.
	maxIDHashes = 8

	// recordMargin is the minimum time for which a record outlasts its event's deadline. It covers the difference
	// between the clocks of two clusters when a backup of one is restored into the other.
	recordMargin = limit.MaxClockSkew
)

// idList lists the hashes that can have records. It is zero before a tenant's first event.
type idList struct {
	listed uint64 // bit n is set if hash n is listed
	newest int
	opened time.Time // when the newest hash was chosen
}

func idHashName(n int) string { return idHashPrefix + strconv.Itoa(n) }

// idListReads returns the operations whose results parseIDList needs. They must be executed after
// the read of the calendar, so that its watch covers them.
func idListReads(c *metering.Calendar) []store.Op {
	return []store.Op{c.GetOp(listedField), c.GetOp(newestField), c.GetOp(openedField)}
}

func parseIDList(results []store.Result) idList {
	return idList{
		listed: uint64(results[0].Value.Floor()),
		newest: int(results[1].Value.Floor()),
		opened: time.UnixMilli(results[2].Value.Floor()),
	}
}

// names returns the names of the listed hashes, the newest first.
func (l idList) names() []string {
	names := []string{idHashName(l.newest)}
	for n := range maxIDHashes {
		if n != l.newest && l.listed&(1<<n) != 0 {
			names = append(names, idHashName(n))
		}
	}
	return names
}

// needsRotation reports whether the newest hash has been open for the longest life of a record. The hash before it has
// then expired. After a reset of log time, l.opened can be in the future.
func (l idList) needsRotation(now time.Time, maxAge time.Duration) bool {
	return l.listed == 0 || now.Sub(l.opened).Abs() > limit.EventFuture+day+maxAge+recordMargin
}

// rotate drops the expired hashes from the stored list, and opens a new one unless the list is full. Afterwards c and l
// are outdated.
func (l idList) rotate(ctx context.Context, b metering.Backend, c *metering.Calendar) error {
	reads := make([]store.Op, maxIDHashes)
	for n := range reads {
		reads[n] = store.Op{Kind: store.OpStat, Tenant: c.Tenant, Name: idHashName(n)}
	}
	hashes, err := metering.ReadAll(ctx, b, reads...)
	if err != nil {
		return err
	}
	// The newest hash can be absent now, and get a record before the commit.
	var stillAbsent []store.Watch
	for n := range hashes {
		if !hashes[n].Existed {
			l.listed &^= 1 << n
			stillAbsent = append(stillAbsent, watchAbsent(c.Tenant, idHashName(n)))
		}
	}
	if free := bits.TrailingZeros64(^l.listed); free < maxIDHashes {
		l.newest = free
		l.listed |= 1 << free
	}
	ops := []store.Op{
		c.SetOp(listedField, int64(l.listed)),
		c.SetOp(newestField, int64(l.newest)),
		c.SetOp(openedField, c.Now.UnixMilli()),
	}
	_, err = commitWithCalendar(ctx, b, c, ops, stillAbsent...)
	return err
}

func watchAbsent(tenant, name string) store.Watch {
	return store.Watch{Tenant: tenant, Name: name, If: store.Precondition{Kind: store.IfAbsent}}
}
