package ledger

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quipudb/quipu/internal/store"
)

// cachedResults holds the results of a recent batch, so that a duplicate of the batch returns the same
// results. They can be megabytes in size, so a checkpoint shares the slice instead of copying it, and
// stores it under a separate key.
type cachedResults struct {
	sequence uint64
	results  []store.RecordResult
	// generation identifies the change set in which the batch was applied.
	generation uint32
	shared     bool // a checkpoint references results, so the slice must not be reused
}

// cacheResults stores a copy of a batch's results, replacing those of the oldest cached batch.
func (inc *incarnation) cacheResults(sequence uint64, results []store.RecordResult, generation uint32) {
	k := &inc.resultCache[sequence%store.MaxCachedResults]
	if k.shared {
		k.results, k.shared = nil, false
	}
	k.sequence, k.results, k.generation = sequence, append(k.results[:0], results...), generation
}

// frozenResults is a checkpoint's reference to the cached results of one batch.
type frozenResults struct {
	key      []byte
	sequence uint64
	results  []store.RecordResult
}

// freezeResults appends the results cached in the given generation to out and marks them shared.
func (inc *incarnation) freezeResults(generation uint32, out []frozenResults) []frozenResults {
	for i := range inc.resultCache {
		if k := &inc.resultCache[i]; k.generation == generation && k.sequence != 0 {
			k.shared = true
			out = append(out, frozenResults{appendResultsKey(nil, inc.id, i), k.sequence, k.results})
		}
	}
	return out
}

func appendResultsKey(dst []byte, incarnation [16]byte, slot int) []byte {
	return append(append(append(dst, prefixResults), incarnation[:]...), byte(slot))
}

// appendResultsValue encodes the results of a batch:
//
//	uvarint sequence number, uvarint number of results, then for each result:
//	  the result, relative to the previous one (see appendResult)
//	  uvarint revision before the record (0 if no coalesced add was rejected)
//	  uvarint number of rejected ranges, each: uvarint first, uvarint count, varint delta
func appendResultsValue(dst []byte, k *frozenResults) []byte {
	u := func(v uint64) { dst = binary.AppendUvarint(dst, v) }
	u(k.sequence)
	u(uint64(len(k.results)))
	now, revision := int64(0), uint64(0)
	for i := range k.results {
		r := &k.results[i]
		dst = appendResult(dst, &r.Result, now, revision)
		now, revision = r.Now, r.Revision
		overflows := r.Overflows
		if overflows == nil {
			overflows = &store.Overflows{}
		}
		u(overflows.PrevRevision)
		u(uint64(len(overflows.Ranges)))
		for _, x := range overflows.Ranges {
			u(uint64(x.First))
			u(uint64(x.Count))
			dst = binary.AppendVarint(dst, x.Delta)
		}
	}
	return dst
}

func (k *cachedResults) decode(data []byte) error {
	d := decoder{data: data}
	k.sequence = d.uvarint()
	now, revision := int64(0), uint64(0)
	for range d.length() {
		r := store.RecordResult{Result: d.result(now, revision)}
		now, revision = r.Now, r.Revision
		before := d.uvarint()
		for range d.length() {
			if r.Overflows == nil {
				r.Overflows = &store.Overflows{PrevRevision: before}
			}
			r.Overflows.Add(uint32(d.uvarint()), uint32(d.uvarint()), d.varint())
		}
		if d.err != nil {
			break
		}
		k.results = append(k.results, r)
	}
	if d.err != nil || len(d.data) > 0 {
		return errors.New("malformed cached batch results")
	}
	return nil
}

// loadCachedResults reads the cached results of all incarnations from Pebble.
func (l *Ledger) loadCachedResults() error {
	it, err := l.db.NewIter(&pebble.IterOptions{LowerBound: []byte{prefixResults}, UpperBound: []byte{prefixResults + 1}})
	if err != nil {
		return err
	}
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		key := it.Key()
		if len(key) != 18 || key[17] >= store.MaxCachedResults || l.meta.incarnations[[16]byte(key[1:17])] == nil {
			err = fmt.Errorf("cached batch results have an invalid key or unknown incarnation: %x", key)
			break
		}
		err = l.meta.incarnations[[16]byte(key[1:17])].resultCache[key[17]].decode(it.Value())
	}
	return errors.Join(err, it.Error(), it.Close())
}
