package ledger

import (
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// This file sets log time back after a wrong clock has moved it ahead.
//
// Entry timestamps do not go back with it. Instead, the ledger subtracts the total of all rewinds from
// every timestamp. An entry that was timestamped before a rewind and is applied after it therefore
// cannot move log time ahead again.

// Rewind returns the total time by which log time has been set back, in milliseconds.
func (l *Ledger) Rewind() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.meta.rewind
}

// LastTimestamp returns the largest entry timestamp applied so far.
func (l *Ledger) LastTimestamp() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.meta.time + l.meta.rewind
}

// rewindTime raises the total rewind to the given value. A duplicate entry changes nothing.
func (l *Ledger) rewindTime(total int64) {
	m := &l.meta
	delta := min(total-m.rewind, m.time)
	if delta <= 0 {
		return
	}
	m.opNumber++
	l.removeExpired() // otherwise these names would become visible again
	m.rewind += delta
	m.time -= delta
	m.idGenerationStart = min(m.idGenerationStart, m.time)
	// The horizon moves back only as far as new IDs require. Older IDs may have been forgotten.
	if m.horizon > m.time {
		m.rewoundHorizons = append(m.rewoundHorizons, m.horizon)
		m.horizon = m.time
	}
}

// removeExpired removes all expired names that have not been swept yet.
func (l *Ledger) removeExpired() {
	var ops []quipu.Op
	sweep := func(tenant, name string) {
		ops = append(ops, quipu.Op{Kind: quipu.KindSweep, Tenant: tenant, Name: name})
	}
	l.cachedExpiries.Scan(func(x expiringName) bool {
		if l.isExpired(x.expireAt) {
			sweep(x.tenant.name, strings.Clone(x.name))
		}
		return l.isExpired(x.expireAt)
	})
	// The index may be out of date, but a sweep does not affect a name that has not expired.
	it, err := l.db.NewIter(&pebble.IterOptions{
		LowerBound: []byte{PrefixExpiry}, UpperBound: numberKeyEnd(PrefixExpiry, uint64(l.meta.time)),
	})
	if err != nil {
		panic(diskError{err})
	}
	for ok := it.First(); ok; ok = it.Next() {
		if _, _, name, valid := parseExpiryKey(it.Key()); valid {
			sweep(string(it.Value()), string(name))
		}
	}
	if err := it.Close(); err != nil {
		panic(diskError{err})
	}
	for i := range ops {
		l.applyOp(&ops[i], store.Hash(ops[i].Tenant, ops[i].Name))
	}
}

// rewoundHorizons lists the horizon before each rewind that moved the horizon back. It is append-only.
type rewoundHorizons []int64

// generation returns the generation in the key of a UUIDv7 with the given timestamp.
//
// When the horizon moves back, it uncovers forgotten IDs. Some replicas have purged those IDs and
// others have not, so no replica may find them. Each rewind therefore starts a new generation for the
// timestamps that had expired. The old keys are purged when the horizon passes them again.
func (r rewoundHorizons) generation(idTime int64) (n uint64) {
	for _, horizon := range r {
		if idTime <= horizon {
			n++
		}
	}
	return n
}
