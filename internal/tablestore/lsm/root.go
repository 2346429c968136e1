package lsm

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/gob"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/klauspost/compress/s2"

	"github.com/quipudb/quipu/internal/ledger/pebblekv"
	"github.com/quipudb/quipu/internal/tablestore/ring"
	"github.com/quipudb/quipu/internal/tablestore/table"
)

// Blob is the name of a blob and its size in bytes.
type Blob struct {
	ID   table.BlobID
	Size int64
}

// Root refers to the blob that describes one state of a shard. The zero Root is the empty state.
type Root struct {
	Blob
	Checksum uint64 // xxHash64
}

// rootContents is stored in a root's blob, encoded with gob and compressed with S2. gob matches fields by name,
// so renaming a field here, in Blob or in table.BlobID changes the format. TestStoredRoot detects that.
type rootContents struct {
	// Files holds Pebble's manifest and other small files, and Tables its sstables, both by path. Tables may include
	// sstables that the manifest omits. Pebble removes those when it opens.
	Files  map[string][]byte
	Tables map[string]Blob
	// Unused lists all other blobs that are older than the root and may still exist.
	Unused []table.BlobID
	// PurgedAt is the time, in Unix seconds, before which all tombstones have been compacted.
	PurgedAt int64
}

// headState is the content of ring.Checkpoint.Data, as fixed-width, big-endian fields.
type headState struct {
	Root Root
	// Reserved is the last blob that its owner may upload.
	Reserved table.BlobID
}

func (h headState) encode() []byte {
	data, _ := binary.Append(nil, binary.BigEndian, h) // cannot fail for this type
	return data
}

func decodeHeadState(c ring.Checkpoint) (h headState, err error) {
	if len(c.Data) > 0 {
		_, err = binary.Decode(c.Data, binary.BigEndian, &h)
	}
	return h, err
}

func (b *blobStore) readRoot(root Root) (*rootContents, error) {
	if root == (Root{}) {
		return &rootContents{PurgedAt: time.Now().Unix()}, nil
	}
	part, err := b.read(root.Blob, 0, root.Size)
	if err != nil {
		return nil, err
	}
	if xxhash.Sum64(part.data) != root.Checksum {
		return nil, fmt.Errorf("%w %s: the root has a wrong checksum", ErrCorrupt, root.ID)
	}
	return decodeRootContents(part.data)
}

func decodeRootContents(blob []byte) (*rootContents, error) {
	data, err := s2.Decode(nil, blob)
	if err != nil {
		return nil, err
	}
	contents := new(rootContents)
	return contents, gob.NewDecoder(bytes.NewReader(data)).Decode(contents)
}

// commitRoot uploads the current state of Pebble, which holds the records up to offset, and then names it in the head.
func (s *Store) commitRoot(offset uint64) error {
	if err := s.checkFlushed(offset); err != nil {
		return err
	}
	contents := rootContents{PurgedAt: s.purgedAt.Load()}
	id, err := s.blobs.capture(&contents, s.fs.syncedFiles)
	if err != nil {
		return err
	}
	var buf bytes.Buffer
	if err := gob.NewEncoder(&buf).Encode(contents); err != nil {
		return err
	}
	data := s2.Encode(nil, buf.Bytes())
	if err := s.blobs.upload(id, data); err != nil {
		return err
	}
	return s.blobs.setRoot(Root{Blob{id, int64(len(data))}, xxhash.Sum64(data)}, contents.Tables, offset)
}

// PinDuration is how long Snapshot and KeepSnapshot prevent the deletion of a root's blobs.
const PinDuration = time.Minute

// ErrNotPinned means that the blobs of a snapshot may have been deleted.
var ErrNotPinned = errors.New("the snapshot has expired, or the shard has a new owner")

// Snapshot flushes the applied records, and returns a root that holds them. This Store deletes none of its blobs for
// PinDuration, but a successor may.
func (s *Store) Snapshot(ctx context.Context) (Root, error) {
	if err := s.Flush(ctx); err != nil {
		return Root{}, err
	}
	return s.blobs.pinRoot(), nil
}

// KeepSnapshot restarts the PinDuration of a root from Snapshot, or returns ErrNotPinned.
func (s *Store) KeepSnapshot(root Root) error { return s.blobs.renewPin(root) }

// View calls read with a file system in which dir is the Pebble database of a root. read must open
// it read-only. If read fails because of a missing or damaged blob, the error matches ErrCorrupt.
func View(ctx context.Context, blobs table.Blobs, root Root, read func(dir string, fs vfs.FS) error) error {
	b := newBlobStore(ctx, Config{Blobs: blobs, Logger: slog.New(slog.DiscardHandler)}, nil)
	defer b.stop(errClosed)
	contents, err := b.readRoot(root)
	if err != nil {
		return err
	}
	b.tables = contents.Tables
	fs, err := newBlobFS(b, newReadaheadCache(), contents)
	if err == nil {
		err = read(dir, fs)
	}
	if corrupt, cause := pebblekv.ClassifyCorruption(err); corrupt {
		err = fmt.Errorf("%w: %w", ErrCorrupt, cause)
	}
	if cause := context.Cause(b.ctx); cause != nil {
		return cause // a failed call of the database explains any other error
	}
	return err
}
