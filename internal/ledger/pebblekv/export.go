package pebblekv

import (
	"context"
	"errors"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/ledger/kv"
)

// exportTableBytes is the size of the keys and values at which Export starts a new sstable. It bounds
// the memory that Export uses for its output.
const exportTableBytes = 8 << 20

// ExportFilter returns the value to export for a key, or keep == false to omit the key.
type ExportFilter func(key, value []byte) (exported []byte, keep bool, err error)

// Export calls emit with a series of new sstables that hold the keys of span that filter keeps.
// emit must not retain the slice.
func (s *Storage) Export(ctx context.Context, span kv.Range, filter ExportFilter, emit func(table []byte) error) error {
	return exportTables(ctx, writerOptions(&s.opts, s.db.TableFormat()), emit, func(add kv.VisitFunc) error {
		return s.Scan(span, func(key, value []byte) error {
			value, keep, err := filter(key, value)
			if err != nil || !keep {
				return errors.Join(err, ctx.Err())
			}
			return add(key, value)
		})
	})
}

// exportTables calls emit with sstables of the pairs that scan adds in key order.
func exportTables(
	ctx context.Context, opts sstable.WriterOptions,
	emit func(table []byte) error, scan func(add kv.VisitFunc) error,
) error {
	var (
		table objstorage.MemObj
		w     *sstable.Writer
		size  int
	)
	flush := func() error {
		if w == nil {
			return nil
		}
		err := w.Close()
		if err == nil {
			err = emit(table.Data())
		}
		table, w, size = objstorage.MemObj{}, nil, 0
		return err
	}
	err := scan(func(key, value []byte) error {
		if w == nil {
			w = sstable.NewWriter(&table, opts)
		}
		if err := w.Set(key, value); err != nil {
			return err
		}
		if size += len(key) + len(value); size < exportTableBytes {
			return nil
		}
		return errors.Join(flush(), ctx.Err())
	})
	if err != nil {
		if w != nil {
			w.Close()
		}
		return err
	}
	return flush()
}

// Import creates a state in dir from files that hold the sstables of Export, and removes those files.
// They must be durable.
func Import(ctx context.Context, dir string, fs vfs.FS, tables []string) (err error) {
	defer recoverPebblePanic(&err)
	// openPebble would flush on another goroutine, where a full disk ends the process.
	db, err := pebble.Open(dir, PebbleOptions(Options{FS: fs, Dir: dir, DisableCompactions: true}))
	if err != nil {
		return err
	}
	return errors.Join(db.Ingest(ctx, tables), db.Close())
}
