package pebblekv

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/ledger/kv"
)

// Sorter builds the exports of several shards from pairs in any order. It is not safe for
// concurrent use.
//
// It is an external merge sort: whenever its buffer is full, it writes a sorted run to an sstable.
// A temporary Pebble database would do the same in the background, but would wait forever on a full
// disk instead of returning an error.
type Sorter struct {
	opts     Options
	runBytes int
	runs     []string // paths

	// In the buffer and in the runs, each key is preceded by its shard.
	buffer   kv.Buffer
	buffered int // bytes
	key      []byte
}

const shardPrefixBytes = 2

func appendShardKey(dst []byte, shard int, key []byte) []byte {
	return append(binary.BigEndian.AppendUint16(dst, uint16(shard)), key...)
}

// NewSorter returns a Sorter that buffers runBytes in memory. It writes its runs to dir, which the
// caller must create and remove.
func NewSorter(fs vfs.FS, dir string, runBytes int) *Sorter {
	return &Sorter{opts: Options{FS: fs, Dir: dir}, runBytes: runBytes}
}

// Add adds a copy of a pair to a shard. A shard must get each key only once.
func (s *Sorter) Add(shard int, key, value []byte) error {
	s.key = appendShardKey(s.key[:0], shard, key)
	s.buffer.Add(s.key, value)
	if s.buffered += kv.PairBytes(s.key, value); s.buffered < s.runBytes {
		return nil
	}
	return s.writeRun()
}

func (s *Sorter) writeRun() error {
	if s.buffered == 0 {
		return nil
	}
	path := s.opts.FS.PathJoin(s.opts.Dir, fmt.Sprintf("run-%06d", len(s.runs)))
	opts := s.writerOptions()
	opts.FilterPolicy = nil // runs are only scanned
	w, err := createTable(s.opts.FS, path, opts)
	if err != nil {
		return err
	}
	for _, ref := range s.buffer.Sorted() {
		if err := w.Set(s.buffer.At(ref.Pos)); err != nil {
			w.Close()
			return err
		}
	}
	s.runs = append(s.runs, path)
	s.buffer, s.buffered = kv.Buffer{}, 0
	return w.Close()
}

func (s *Sorter) writerOptions() sstable.WriterOptions {
	return writerOptions(&s.opts, PebbleOptions(s.opts).FormatMajorVersion.MaxTableFormat())
}

// Export is like Storage.Export for the keys of a shard in span.
func (s *Sorter) Export(ctx context.Context, shard int, span kv.Range, emit func([]byte) error) error {
	if err := s.writeRun(); err != nil {
		return err
	}
	return exportTables(ctx, s.writerOptions(), emit, func(add kv.VisitFunc) error {
		it, err := s.mergeRuns(&pebble.IterOptions{
			LowerBound: appendShardKey(nil, shard, span.Start),
			UpperBound: appendShardKey(nil, shard, span.End),
		})
		if err != nil {
			return err
		}
		return scanAndClose(it, func(key, value []byte) error { return add(key[shardPrefixBytes:], value) })
	})
}

// mergeRuns returns an iterator over all runs. Closing it closes their files.
func (s *Sorter) mergeRuns(bounds *pebble.IterOptions) (*pebble.Iterator, error) {
	var files [][]sstable.ReadableFile
	for _, path := range s.runs {
		f, err := s.opts.FS.Open(path)
		if err != nil {
			for _, opened := range files {
				err = errors.Join(err, opened[0].Close())
			}
			return nil, err
		}
		files = append(files, []sstable.ReadableFile{f})
	}
	opts := PebbleOptions(s.opts)
	opts.EnsureDefaults()
	return pebble.NewExternalIter(opts, bounds, files)
}
