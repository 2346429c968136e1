package lsm

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
	lru "github.com/hashicorp/golang-lru/v2"
)

// dir is Pebble's directory.
const dir = "shard"

// blobFS is the file system of one shard's Pebble. It is in memory, except that an sstable is an
// empty file whose contents are in a blob.
type blobFS struct {
	*vfs.MemFS
	blobs     *blobStore
	readahead *readaheadCache
}

func newBlobFS(blobs *blobStore, readahead *readaheadCache, root *rootContents) (*blobFS, error) {
	mem := vfs.NewCrashableMem()
	err := mem.MkdirAll(dir, 0o700)
	for path, data := range root.Files {
		err = errors.Join(err, writeFile(mem, path, data))
	}
	for path := range root.Tables {
		err = errors.Join(err, writeFile(mem, path, nil))
	}
	return &blobFS{mem, blobs, readahead}, errors.Join(err, syncDir(mem, "/"), syncDir(mem, dir))
}

func writeFile(fs vfs.FS, path string, data []byte) error {
	f, err := fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write(bytes.Clone(data)) // a vfs.File may modify the slice
	return errors.Join(err, f.Sync(), f.Close())
}

func syncDir(fs vfs.FS, path string) error {
	f, err := fs.OpenDir(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

func isTable(path string) bool { return strings.HasSuffix(path, ".sst") }

// syncedFiles returns the files other than sstables as a power failure would leave them. Pebble can
// always open that state.
func (fs *blobFS) syncedFiles() (map[string][]byte, error) {
	synced, files := fs.CrashClone(vfs.CrashCloneCfg{}), make(map[string][]byte)
	names, err := synced.List(dir)
	for _, name := range slices.DeleteFunc(names, isTable) {
		path := synced.PathJoin(dir, name)
		f, err := synced.Open(path)
		if err != nil {
			return nil, err
		}
		files[path], err = io.ReadAll(f)
		if err = errors.Join(err, f.Close()); err != nil {
			return nil, err
		}
	}
	return files, err
}

func (fs *blobFS) Create(path string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.MemFS.Create(path, category)
	if err != nil || !isTable(path) {
		return f, err
	}
	return &blobWriter{File: f, blobs: fs.blobs, path: path}, nil
}

func (fs *blobFS) Open(path string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.MemFS.Open(path)
	if err != nil || !isTable(path) {
		return f, err
	}
	return &blobReader{
		File:       f,
		fs:         fs,
		blob:       fs.blobs.find(path),
		sequential: slices.Contains(opts, vfs.SequentialReadsOption),
	}, nil
}

func (fs *blobFS) Stat(path string) (vfs.FileInfo, error) {
	f, err := fs.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return f.Stat()
}

func (fs *blobFS) Remove(path string) error {
	fs.blobs.removeTable(path)
	return fs.MemFS.Remove(path)
}

// Link fails, so that Pebble copies an ingested file, which uploads it.
func (fs *blobFS) Link(_, _ string) error { return errors.ErrUnsupported }

// blobWriter is a new sstable. Close uploads it, and Pebble adds it to the manifest only after that has succeeded.
type blobWriter struct {
	vfs.File
	blobs *blobStore
	path  string
	data  bytes.Buffer
}

func (w *blobWriter) Write(p []byte) (int, error) { return w.data.Write(p) }

func (w *blobWriter) Close() error {
	if err := w.File.Close(); err != nil || w.data.Len() == 0 {
		return err
	}
	return w.blobs.addTable(w.path, w.data.Bytes())
}

const (
	minReadahead, maxReadahead = 32 << 10, 256 << 10
	// readaheadFiles is the number of open sstables per node whose readahead is kept.
	readaheadFiles = 32
)

// extent is a part of a blob.
type extent struct {
	start int64
	data  []byte
}

func (e extent) end() int64 { return e.start + int64(len(e.data)) }

type readaheadCache = lru.Cache[*blobReader, extent]

func newReadaheadCache() *readaheadCache {
	cache, _ := lru.New[*blobReader, extent](readaheadFiles) // fails only if the size is not positive
	return cache
}

// blobReader is an sstable that is open for reading. It reads ahead only if reads are contiguous.
// Pebble's own readahead tolerates gaps, so it would read whole sstables for a batch of random keys.
type blobReader struct {
	vfs.File
	fs         *blobFS
	blob       Blob
	sequential bool         // the reader belongs to a compaction
	lastEnd    atomic.Int64 // of the previous read
}

func (r *blobReader) ReadAt(p []byte, offset int64) (int, error) {
	start, end := offset, offset+int64(len(p))
	if start < 0 || end > r.blob.Size {
		return 0, io.ErrUnexpectedEOF
	}
	contiguous := r.lastEnd.Swap(end) == start
	cached, ok := r.fs.readahead.Get(r)
	continues := ok && cached.start <= start && start <= cached.end()
	switch {
	case r.fs.blobs.ctx.Err() != nil: // the read below fails, after stoppedDelay
	case continues && end <= cached.end():
		return copy(p, cached.data[start-cached.start:]), nil
	case len(p) >= maxReadahead:
	case end == r.blob.Size: // Pebble reads the footer first, and then the blocks before it
		start -= minReadahead
	case r.sequential:
		end += maxReadahead
	case contiguous && continues:
		end += min(4*int64(len(cached.data)), maxReadahead)
	case contiguous:
		end += minReadahead
	}
	part, err := r.fs.blobs.read(r.blob, max(start, 0), min(end, r.blob.Size))
	if err != nil {
		return 0, err
	}
	if end-start > int64(len(p)) {
		r.fs.readahead.Add(r, part)
	}
	return copy(p, part.data[offset-part.start:]), nil
}

func (r *blobReader) Stat() (vfs.FileInfo, error) {
	info, err := r.File.Stat()
	return blobInfo{info, r.blob.Size}, err
}

func (r *blobReader) Close() error {
	r.fs.readahead.Remove(r)
	return r.File.Close()
}

type blobInfo struct {
	vfs.FileInfo
	size int64
}

func (i blobInfo) Size() int64 { return i.size }
