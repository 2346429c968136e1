package lsm

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/batchrepr"

	"github.com/quipudb/quipu/internal/invariants"
	"github.com/quipudb/quipu/internal/tablestore/table"
)

// The checks that return an error run in every build. The others run only if invariants.Enabled.

// checkFlushed checks that Pebble holds exactly the records before offset. A root with that offset frees their slots.
func (s *Store) checkFlushed(offset uint64) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if offset != s.oldest.start {
		return invariants.Violation("tablestore: invariant 5: a root would free the slots before offset %d, "+
			"but the flushed records end at offset %d", offset, s.oldest.start)
	}
	return nil
}

// checkUnneeded checks that neither the committed root nor Pebble uses any of the blobs, which are about to be deleted.
// It does not rely on b.unused, which has selected them.
func (b *blobStore) checkUnneeded(ids []table.BlobID) error {
	if len(ids) == 0 {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	needed := b.neededBlobs()
	for _, id := range ids {
		if needed[id] {
			return invariants.Violation("tablestore: invariant 8: blob %s would be deleted, but it is in use under root %s",
				id, b.root.ID)
		}
	}
	return nil
}

// neededBlobs returns the committed root, its sstables and Pebble's current ones. b.mu must be held.
func (b *blobStore) neededBlobs() map[table.BlobID]bool {
	needed := map[table.BlobID]bool{b.root.ID: true}
	for _, tables := range []map[string]Blob{b.rootTables, b.tables} {
		for _, blob := range tables {
			needed[blob.ID] = true
		}
	}
	return needed
}

// checkNewName checks that no known blob has the name of a new one. b.mu must be held.
func (b *blobStore) checkNewName(id table.BlobID) {
	if _, unused := b.unused[id]; unused || b.neededBlobs()[id] {
		panic(fmt.Sprintf("tablestore: invariant 8: the name of blob %s is used again", id))
	}
}

// checkReserved checks that the head's reservation covers a root that is about to be committed, and so all the blobs
// before it. headLock must be held.
func (b *blobStore) checkReserved(root Root) {
	if root.ID.Number > b.number(b.head.Reserved) {
		panic(fmt.Sprintf("tablestore: invariant 9: root %s was uploaded, but the reservation ends at %s",
			root.ID, b.head.Reserved))
	}
}

// checkRecord checks that a record, which ends at the given ring offset, follows those in l and holds absolute values.
// Store.mu must be held.
func (l *layer) checkRecord(record []byte, end uint64) {
	if end <= l.end {
		panic(fmt.Sprintf("tablestore: invariant 4: the record before offset %d is applied after offset %d", end, l.end))
	}
	for r := batchrepr.Read(record); ; {
		switch kind, key, _, ok, _ := r.Next(); {
		case !ok: // layer.add reports a malformed record
			return
		case kind != pebble.InternalKeyKindSet && kind != pebble.InternalKeyKindDelete &&
			kind != pebble.InternalKeyKindRangeDelete:
			panic(fmt.Sprintf("tablestore: invariant 4: the record before offset %d has a %s of key %q", end, kind, key))
		}
	}
}
