// Package sstdump decodes Pebble's sstables, so that tests can check which data a file physically holds.
// Searching the files directly would miss compressed data, and reading them through Pebble would miss
// deleted data.
package sstdump

import (
	"context"
	"errors"
	"io"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Table returns every key and value of an sstable, including the keys of point tombstones, concatenated.
func Table(data []byte) (string, error) {
	var opts pebble.Options
	opts.EnsureDefaults()
	r, err := sstable.NewMemReader(data, opts.MakeReaderOptions())
	if err != nil {
		return "", err
	}
	defer r.Close()
	it, err := r.NewPointIter(context.Background(), sstable.IterOptions{
		ReaderProvider: sstable.MakeTrivialReaderProvider(r),
	})
	if err != nil {
		return "", err
	}
	var out strings.Builder
	for kv := it.First(); kv != nil; kv = it.Next() {
		value, _, err := kv.Value(nil)
		if err != nil {
			return "", errors.Join(err, it.Close())
		}
		out.Write(kv.K.UserKey)
		out.Write(value)
	}
	return out.String(), it.Close()
}

// Dir returns the concatenated content of the sstables in dir, and the total size of their files. It may
// fail while Pebble is creating or removing files.
func Dir(fs vfs.FS, dir string) (content string, size int, err error) {
	names, err := fs.List(dir)
	if err != nil {
		return "", 0, err
	}
	var out strings.Builder
	for _, name := range names {
		if !strings.HasSuffix(name, ".sst") {
			continue
		}
		f, err := fs.Open(fs.PathJoin(dir, name))
		if err != nil {
			return "", 0, err
		}
		data, err := io.ReadAll(f)
		if err := errors.Join(err, f.Close()); err != nil {
			return "", 0, err
		}
		table, err := Table(data)
		if err != nil {
			return "", 0, err
		}
		out.WriteString(table)
		size += len(data)
	}
	return out.String(), size, nil
}
