package pebblekv

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/ledger/kv"
)

// View opens the database in dir, which must not be open, and calls read with it. It modifies nothing.
func View(dir string, fs vfs.FS, read func(*Storage) error) (err error) {
	defer recoverPebblePanic(&err)
	opts := Options{FS: fs, Dir: dir, BlockCacheBytes: 8 << 20}
	opts.setDefaults()
	po := PebbleOptions(opts)
	po.ReadOnly = true
	db, err := pebble.Open(dir, po)
	if err != nil {
		return markCorrupt(dir, err)
	}
	defer db.Close()
	return read(newStorage(opts, db))
}

// Tables returns the sorted file names of the sstables.
func (s *Storage) Tables() (names []string, err error) {
	levels, err := s.db.SSTables()
	for _, table := range slices.Concat(levels...) {
		names = append(names, table.BackingSSTNum.String()+tableExt)
	}
	slices.Sort(names)
	return slices.Compact(names), err
}

// Verify verifies the checksums and the order of all sstables, and then calls checkValues. ClassifyCorruption
// takes an error of checkValues for corruption, unless it comes from the operating system.
func (s *Storage) Verify(checkValues func() error) error {
	tables, err := s.Tables()
	for i := 0; i < len(tables) && err == nil; i++ {
		_, err = VerifyTable(s.opts.FS, s.opts.FS.PathJoin(s.opts.Dir, tables[i]))
	}
	if err != nil {
		return err
	}
	if err = s.db.CheckLevels(nil); err == nil {
		err = checkValues()
	}
	return markCorrupt(s.opts.Dir, err)
}

// FindAbsent calls absent with each of the pairs whose key is not stored.
func (s *Storage) FindAbsent(pairs *kv.Buffer, absent func(key, value []byte)) error {
	it, err := s.db.NewIter(nil)
	if err != nil {
		return err
	}
	for _, ref := range pairs.Sorted() {
		key, value := pairs.At(ref.Pos)
		found := it.SeekGE(key) && bytes.Equal(it.Key(), key)
		if it.Error() != nil {
			break
		}
		if !found {
			absent(key, value)
		}
	}
	return it.Close() // also returns the error of the last seek
}

// VerifyTable verifies the checksums of an sstable, and returns its size. The state may be open.
func VerifyTable(fs vfs.FS, path string) (bytes int64, err error) {
	defer func() { err = markCorrupt(path, err) }()
	f, err := fs.Open(path)
	if err != nil {
		return 0, err
	}
	readable, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return 0, errors.Join(err, f.Close())
	}
	opts := PebbleOptions(Options{FS: fs})
	opts.EnsureDefaults()
	r, err := sstable.NewReader(context.Background(), readable, opts.MakeReaderOptions())
	if err != nil {
		return 0, errors.Join(err, readable.Close())
	}
	defer r.Close()
	return readable.Size(), r.ValidateBlockChecksums()
}

var errCorrupt = errors.New("state corrupt")

// markCorrupt wraps an error from opening or checking the files at path in errCorrupt, unless it comes from
// the operating system and says nothing about the data. Pebble marks only some of its parsing errors.
func markCorrupt(path string, err error) error {
	var errno syscall.Errno
	var pathErr *fs.PathError
	fromOS := errors.As(err, &errno) || errors.As(err, &pathErr)
	if err == nil || fromOS && !errors.Is(err, fs.ErrNotExist) && !isUnreadable(err) {
		return err
	}
	_, err = ClassifyCorruption(err)
	return fmt.Errorf("%w: %s: %w", errCorrupt, path, err)
}

// isUnreadable reports whether err comes from a bad sector.
func isUnreadable(err error) bool {
	pathErr, ok := errors.AsType[*fs.PathError](err)
	return ok && pathErr.Op == "read" && errors.Is(pathErr, syscall.EIO)
}

// ClassifyCorruption reports whether err indicates a corrupt, unreadable, truncated or missing state file.
// It also returns err, shortened to one line if Pebble identified the corrupt file.
func ClassifyCorruption(err error) (bool, error) {
	if i := pebble.ExtractDataCorruptionInfo(err); i != nil {
		return true, fmt.Errorf("%s: %w", i.Path, i.Details)
	}
	return pebble.IsCorruptionError(err) || errors.Is(err, errCorrupt), err
}
