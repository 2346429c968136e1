package ledger

import (
	"bytes"
	"context"
	"encoding/binary"
	"math"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// This file finds the names that are due for a sweep. An expired name is invisible at once, but stays
// in storage until a write or a sweep operation removes it. Two indexes order names by expiry:
// l.cachedExpiries for cached names, and the expiry index in Pebble for all others.

// expiringName identifies a cached name that has an expiry.
type expiringName struct {
	expireAt int64
	keyspace uint64
	name     string
	tenant   *tenant
}

func lessExpiring(a, b expiringName) bool {
	switch {
	case a.expireAt != b.expireAt:
		return a.expireAt < b.expireAt
	case a.keyspace != b.keyspace:
		return a.keyspace < b.keyspace
	default:
		return a.name < b.name
	}
}

const never = int64(math.MaxInt64)

// updateNextExpiry publishes the value that NextExpiry returns. l.mu must be held.
func (l *Ledger) updateNextExpiry() {
	next := l.minStoredExpiry
	if first, ok := l.cachedExpiries.Min(); ok {
		next = min(next, first.expireAt)
	}
	l.nextExpiry.Store(next)
}

// NextExpiry returns a lower bound on the log time of the next expiry, or false if no name has an
// expiry. It takes no lock.
func (l *Ledger) NextExpiry() (due int64, ok bool) {
	due = l.nextExpiry.Load()
	return due, due != never
}

// firstStoredExpiry returns the earliest time in the expiry index, or never if the index is empty.
func (l *Ledger) firstStoredExpiry() (int64, error) {
	it, err := l.db.NewIter(&pebble.IterOptions{LowerBound: []byte{PrefixExpiry}, UpperBound: []byte{PrefixExpiry + 1}})
	if err != nil {
		return 0, err
	}
	defer it.Close()
	if !it.First() {
		return never, it.Error()
	}
	expireAt, _, _, ok := parseExpiryKey(it.Key())
	if !ok {
		return 0, ErrMalformed
	}
	return expireAt, nil
}

func parseExpiryKey(key []byte) (expireAt int64, keyspace uint64, name []byte, ok bool) {
	const timeOffset, keyspaceOffset, nameOffset = 1, 1 + 8, 1 + 8 + 8
	if len(key) < nameOffset {
		return 0, 0, nil, false
	}
	expireAt = int64(binary.BigEndian.Uint64(key[timeOffset:]))
	keyspace = binary.BigEndian.Uint64(key[keyspaceOffset:])
	return expireAt, keyspace, key[nameOffset:], true
}

// updateMinStoredExpiry records that a name in Pebble, which may be uncached, expires at expireAt.
func (l *Ledger) updateMinStoredExpiry(expireAt int64) {
	if expireAt <= l.minStoredExpiry {
		l.minStoredExpiry, l.sweepCursor = expireAt, nil
	}
}

// maxSweepScan limits how many cached names, and how many index keys, one DueSweeps call scans.
// Limiting the results is not enough, because most of the scanned names may have been dropped.
const maxSweepScan = 10_000

// DueSweeps returns up to limit sweep operations, which delete names that expire at or before now. It
// may read the disk. More sweeps may be due as long as NextExpiry is not after now. An uncached name
// is returned by every call until it has been loaded.
func (l *Ledger) DueSweeps(ctx context.Context, now int64, limit int) ([]quipu.Op, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkUsable(); err != nil {
		return nil, err
	}
	ops := l.sweepsInMemory(now, limit)
	var err error
	if l.minStoredExpiry <= now && len(ops) < limit {
		ops, err = l.sweepsInPebble(ctx, now, limit, ops)
	}
	l.updateNextExpiry()
	return ops, err
}

// sweepsInMemory returns sweep operations for expired names in the cache.
func (l *Ledger) sweepsInMemory(now int64, limit int) (ops []quipu.Op) {
	var dropped []expiringName // names in dropped keyspaces, which need no sweep
	it := l.cachedExpiries.Iter()
	for scanned := 0; scanned < maxSweepScan && len(ops) < limit && it.Next(); scanned++ {
		x := it.Item()
		if x.expireAt > now {
			break
		}
		if x.tenant.keyspace == x.keyspace && !l.isDropped(x.tenant) {
			ops = append(ops, quipu.Op{Kind: quipu.KindSweep, Tenant: x.tenant.name, Name: x.name})
		} else {
			dropped = append(dropped, x)
		}
	}
	for _, x := range dropped {
		l.cachedExpiries.Delete(x)
	}
	return ops
}

// sweepsInPebble appends sweep operations for expired names that are not cached. It skips the
// index keys of dropped names, which Reclaim deletes.
func (l *Ledger) sweepsInPebble(ctx context.Context, now int64, limit int, ops []quipu.Op) ([]quipu.Op, error) {
	from := l.sweepCursor
	if from == nil {
		from = appendExpiryKey(nil, l.minStoredExpiry, 0, "")
	}
	it, err := l.db.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: []byte{PrefixExpiry + 1}})
	if err != nil {
		return ops, err
	}
	defer it.Close()
	nextExpiry, nextCursor := never, []byte(nil) // where the next call resumes
	for scanned, ok := 0, it.First(); ok; scanned, ok = scanned+1, it.Next() {
		expireAt, keyspace, name, valid := parseExpiryKey(it.Key())
		if !valid {
			return ops, ErrMalformed
		}
		if expireAt > now || len(ops) == limit || scanned == maxSweepScan || ctx.Err() != nil {
			if nextExpiry == never { // otherwise resume at the first name returned, which is still due
				nextExpiry, nextCursor = expireAt, bytes.Clone(it.Key())
			}
			break
		}
		tenantName := string(it.Value())
		t, err := l.readTenant(tenantName)
		if err != nil {
			return ops, err
		}
		if t == nil || t.keyspace != keyspace || l.isDropped(t) {
			continue
		}
		// sweepsInMemory handles cached names, whose expiry may have changed.
		if _, cached := l.findCached(t, store.Hash(tenantName, string(name)), string(name)); !cached {
			ops = append(ops, quipu.Op{Kind: quipu.KindSweep, Tenant: tenantName, Name: string(name)})
			nextExpiry = min(nextExpiry, expireAt)
		}
	}
	if err := it.Error(); err != nil {
		return ops, err
	}
	l.minStoredExpiry, l.sweepCursor = nextExpiry, nextCursor
	return ops, nil
}
