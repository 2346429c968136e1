package sim

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

// disk is a node's disk in memory. It knows what a crash may take away: data that
// was not synced, in sectors, and entries of folders that were not. What it does
// depends on the calls alone, so that a run can be repeated.
type disk struct {
	mu     sync.Mutex // Pebble removes files on a goroutine of its own
	root   *inode
	locked map[string]bool
	serial uint64 // of the last inode
	// free is what GetDiskUsage tells; full refuses what makes a file longer.
	free uint64
	full bool
	// before is called before anything is changed or synced, and may fail it, let
	// time pass, or take a copy as a crash would leave it. after is called when a
	// durable write has ended.
	before func(op operation, name string) error
	after  func(name string) error
}

type operation uint8

const (
	opWrite operation = iota + 1
	opSync
	opEntry   // a folder is changed
	opDurable // a write of the log
)

const sectorBytes = 512

// inode is a file or a folder, with what a crash leaves of it.
type inode struct {
	serial          uint64
	entries, synced map[string]*inode // nil for a file
	data, durable   []byte
	from, to        int // data that may differ from durable
}

var _ wal.FS = (*disk)(nil)

func newDisk() *disk {
	d := &disk{locked: make(map[string]bool), free: 1 << 40}
	d.root = d.newFolder()
	return d
}

func (d *disk) newFile() *inode {
	d.serial++
	return &inode{serial: d.serial}
}

func (d *disk) newFolder() *inode {
	i := d.newFile()
	i.entries, i.synced = make(map[string]*inode), make(map[string]*inode)
	return i
}

// crashed returns the disk as a crash leaves it. A process that ends loses
// nothing that it wrote; where the power fails, what was not synced is lost, or a
// part of it, as the sectors happen to be written.
func (d *disk) crashed(power bool, rng *rand.Rand) *disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	c := crash{kept: 100, seed: rng.Uint64(), done: make(map[*inode]*inode)}
	if power {
		c.kept = rng.IntN(3) * 50
	}
	return &disk{free: d.free, full: d.full, serial: d.serial, locked: make(map[string]bool), root: c.copy(d.root)}
}

// crash copies what it leaves.
type crash struct {
	kept int // percent of what was not synced
	seed uint64
	done map[*inode]*inode // a file may have several names
}

// keeps decides for a sector, or an entry of a folder, by itself: Pebble may or may
// not have removed another one.
func (c *crash) keeps(i *inode, what string) bool {
	if c.kept == 0 || c.kept == 100 {
		return c.kept == 100
	}
	return xxhash.Sum64String(fmt.Sprint(c.seed, i.serial, what))%100 < uint64(c.kept)
}

func (c *crash) copy(i *inode) *inode {
	if n := c.done[i]; n != nil {
		return n
	}
	n := &inode{serial: i.serial}
	c.done[i] = n
	if i.entries != nil {
		entries := i.entries
		if c.kept < 100 {
			entries = maps.Clone(i.synced)
			renamed := make(map[*inode]bool)
			for name, e := range i.entries {
				if e != i.synced[name] && c.keeps(i, name) {
					entries[name], renamed[e] = e, true
				}
			}
			// A rename is atomic: a file that has its new name has lost the old one.
			maps.DeleteFunc(entries, func(name string, e *inode) bool { return renamed[e] && i.entries[name] != e })
		}
		n.entries = make(map[string]*inode)
		for name, e := range entries {
			n.entries[name] = c.copy(e)
		}
		n.synced = maps.Clone(n.entries)
		return n
	}
	n.data = slices.Clone(i.durable)
	for at := i.from &^ (sectorBytes - 1); at < i.to; at += sectorBytes {
		if end := min(at+sectorBytes, len(i.data)); c.keeps(i, strconv.Itoa(at)) {
			n.data = append(n.data, make([]byte, max(0, end-len(n.data)))...)
			copy(n.data[at:end], i.data[at:end])
		}
	}
	n.durable = slices.Clone(n.data)
	return n
}

// inState reports whether a file belongs to Pebble. While it is opened it works on
// a goroutine of its own, which nobody can wait for where it fails: so it never
// does there, and it always has room, as the floor of free space is to ensure.
func inState(name string) bool { return strings.HasPrefix(name, "data/state") }

// find returns the folder that holds the last part of a name, and that part.
func (d *disk) find(op, name string) (folder *inode, base string, err error) {
	parts := strings.Split(path.Clean("/" + name)[1:], "/")
	folder = d.root
	for _, part := range parts[:len(parts)-1] {
		if folder = folder.entries[part]; folder == nil || folder.entries == nil {
			return nil, "", &fs.PathError{Op: op, Path: name, Err: fs.ErrNotExist}
		}
	}
	return folder, parts[len(parts)-1], nil
}

func (d *disk) get(op, name string) (*inode, error) {
	folder, base, err := d.find(op, name)
	if err != nil {
		return nil, err
	}
	if base == "" {
		return folder, nil
	}
	if i := folder.entries[base]; i != nil {
		return i, nil
	}
	return nil, &fs.PathError{Op: op, Path: name, Err: fs.ErrNotExist}
}

func (d *disk) changing(op operation, name string) error {
	if d.before == nil {
		return nil
	}
	return d.before(op, name)
}

// Create implements vfs.FS.
func (d *disk) Create(name string, _ vfs.DiskWriteCategory) (vfs.File, error) {
	if err := d.changing(opEntry, name); err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	folder, base, err := d.find("create", name)
	if err != nil {
		return nil, err
	}
	if d.full && !inState(name) {
		return nil, &fs.PathError{Op: "create", Path: name, Err: syscall.ENOSPC}
	}
	i := d.newFile()
	folder.entries[base] = i
	return &file{disk: d, name: name, inode: i}, nil
}

// Link implements vfs.FS.
func (d *disk) Link(from, to string) error {
	if err := d.changing(opEntry, to); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	i, err := d.get("link", from)
	if err != nil {
		return err
	}
	folder, base, err := d.find("link", to)
	if err != nil {
		return err
	}
	if folder.entries[base] != nil {
		return &fs.PathError{Op: "link", Path: to, Err: fs.ErrExist}
	}
	folder.entries[base] = i
	return nil
}

// Open implements vfs.FS.
func (d *disk) Open(name string, _ ...vfs.OpenOption) (vfs.File, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	i, err := d.get("open", name)
	if err != nil {
		return nil, err
	}
	return &file{disk: d, name: name, inode: i}, nil
}

// OpenReadWrite implements vfs.FS.
func (d *disk) OpenReadWrite(name string, category vfs.DiskWriteCategory, _ ...vfs.OpenOption) (vfs.File, error) {
	f, err := d.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return d.Create(name, category)
	}
	return f, err
}

// OpenDir implements vfs.FS.
func (d *disk) OpenDir(name string) (vfs.File, error) { return d.Open(name) }

// Remove implements vfs.FS. Pebble removes files of the state when it likes: that
// is nothing to the rest of the run.
func (d *disk) Remove(name string) error {
	if !inState(name) {
		if err := d.changing(opEntry, name); err != nil {
			return err
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	folder, base, err := d.find("remove", name)
	if err != nil {
		return err
	}
	i := folder.entries[base]
	switch {
	case i == nil:
		return &fs.PathError{Op: "remove", Path: name, Err: fs.ErrNotExist}
	case len(i.entries) > 0:
		return &fs.PathError{Op: "remove", Path: name, Err: syscall.ENOTEMPTY}
	}
	delete(folder.entries, base)
	return nil
}

// RemoveAll implements vfs.FS.
func (d *disk) RemoveAll(name string) error {
	if err := d.changing(opEntry, name); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	folder, base, err := d.find("remove", name)
	if err == nil {
		delete(folder.entries, base)
	}
	return nil
}

// Rename implements vfs.FS.
func (d *disk) Rename(from, to string) error {
	if err := d.changing(opEntry, to); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	i, err := d.get("rename", from)
	if err != nil {
		return err
	}
	folder, base, err := d.find("rename", to)
	if err != nil {
		return err
	}
	folder.entries[base] = i
	folder, base, _ = d.find("rename", from)
	delete(folder.entries, base)
	return nil
}

// ReuseForWrite implements vfs.FS.
func (d *disk) ReuseForWrite(from, to string, _ vfs.DiskWriteCategory) (vfs.File, error) {
	if err := d.Rename(from, to); err != nil {
		return nil, err
	}
	return d.Open(to)
}

// MkdirAll implements vfs.FS.
func (d *disk) MkdirAll(name string, _ os.FileMode) error {
	if err := d.changing(opEntry, name); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	folder := d.root
	for _, part := range strings.Split(path.Clean("/" + name)[1:], "/") {
		next := folder.entries[part]
		switch {
		case part == "":
			return nil
		case next == nil:
			next = d.newFolder()
			folder.entries[part] = next
		case next.entries == nil:
			return &fs.PathError{Op: "mkdir", Path: name, Err: syscall.ENOTDIR}
		}
		folder = next
	}
	return nil
}

// Lock implements vfs.FS.
func (d *disk) Lock(name string) (io.Closer, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	folder, base, err := d.find("lock", name)
	if err != nil {
		return nil, err
	}
	if d.locked[name] {
		return nil, &fs.PathError{Op: "lock", Path: name, Err: syscall.EWOULDBLOCK}
	}
	if folder.entries[base] == nil {
		folder.entries[base] = d.newFile()
	}
	d.locked[name] = true
	return &lock{d, name}, nil
}

type lock struct {
	disk *disk
	name string
}

func (l *lock) Close() error {
	l.disk.mu.Lock()
	defer l.disk.mu.Unlock()
	delete(l.disk.locked, l.name)
	return nil
}

// List implements vfs.FS.
func (d *disk) List(name string) ([]string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	i, err := d.get("list", name)
	if err != nil {
		return nil, err
	}
	return slices.Sorted(maps.Keys(i.entries)), nil
}

// Stat implements vfs.FS.
func (d *disk) Stat(name string) (vfs.FileInfo, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	i, err := d.get("stat", name)
	if err != nil {
		return nil, err
	}
	return info{path.Base(name), int64(len(i.data)), i.entries != nil}, nil
}

// GetDiskUsage implements vfs.FS.
func (d *disk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: d.free, TotalBytes: 1 << 40, UsedBytes: 1<<40 - d.free}, nil
}

// PathBase, PathJoin, PathDir and Unwrap implement vfs.FS.
func (d *disk) PathBase(name string) string        { return path.Base(name) }
func (d *disk) PathJoin(elements ...string) string { return path.Join(elements...) }
func (d *disk) PathDir(name string) string         { return path.Dir(name) }
func (d *disk) Unwrap() vfs.FS                     { return nil }

// OpenDurable implements wal.FS.
func (d *disk) OpenDurable(name string) (wal.File, error) {
	f, err := d.Open(name)
	if err != nil {
		return nil, err
	}
	return durable{f.(*file)}, nil
}

type info struct {
	name   string
	bytes  int64
	folder bool
}

func (i info) Name() string           { return i.name }
func (i info) Size() int64            { return i.bytes }
func (i info) IsDir() bool            { return i.folder }
func (i info) Sys() any               { return nil }
func (i info) DeviceID() vfs.DeviceID { return vfs.DeviceID{} }
func (i info) ModTime() time.Time     { return epoch }
func (i info) Mode() os.FileMode {
	if i.folder {
		return os.ModeDir | 0o755
	}
	return 0o644
}

// file is an open file or folder.
type file struct {
	disk  *disk
	name  string
	inode *inode
	at    int
}

func (f *file) Close() error { return nil }

func (f *file) Read(p []byte) (int, error) {
	n, err := f.ReadAt(p, int64(f.at))
	f.at += n
	if n > 0 {
		err = nil
	}
	return n, err
}

func (f *file) ReadAt(p []byte, off int64) (int, error) {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	if off >= int64(len(f.inode.data)) {
		return 0, io.EOF
	}
	n := copy(p, f.inode.data[off:])
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

func (f *file) Write(p []byte) (int, error) {
	n, err := f.WriteAt(p, int64(f.at))
	f.at += n
	return n, err
}

func (f *file) WriteAt(p []byte, off int64) (int, error) {
	if err := f.disk.changing(opWrite, f.name); err != nil {
		return 0, err
	}
	return f.put(p, off)
}

// put writes into what a sync will make durable.
func (f *file) put(p []byte, off int64) (int, error) {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	i, end := f.inode, int(off)+len(p)
	if end > len(i.data) {
		if f.disk.full && !inState(f.name) {
			return 0, &fs.PathError{Op: "write", Path: f.name, Err: syscall.ENOSPC}
		}
		i.data = append(i.data, make([]byte, end-len(i.data))...)
	}
	copy(i.data[off:], p)
	if i.from == i.to {
		i.from, i.to = int(off), end
	} else {
		i.from, i.to = min(i.from, int(off)), max(i.to, end)
	}
	return len(p), nil
}

func (f *file) Sync() error {
	if err := f.disk.changing(opSync, f.name); err != nil {
		return err
	}
	f.sync()
	return nil
}

func (f *file) sync() {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	i := f.inode
	if i.entries != nil {
		i.synced = maps.Clone(i.entries)
		return
	}
	i.durable = append(i.durable, make([]byte, len(i.data)-len(i.durable))...)
	copy(i.durable[i.from:i.to], i.data[i.from:i.to])
	i.from, i.to = 0, 0
}

func (f *file) SyncData() error                { return f.Sync() }
func (f *file) SyncTo(int64) (bool, error)     { return false, nil }
func (f *file) Preallocate(int64, int64) error { return nil }
func (f *file) Prefetch(int64, int64) error    { return nil }
func (f *file) Fd() uintptr                    { return vfs.InvalidFd }
func (f *file) Stat() (vfs.FileInfo, error) {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	return info{path.Base(f.name), int64(len(f.inode.data)), f.inode.entries != nil}, nil
}

// durable is a file of the log.
type durable struct{ *file }

func (f durable) WriteDurable(p []byte, off int64) error {
	if _, err := f.put(p, off); err != nil {
		return err
	}
	// From here on a crash may find a part of it.
	if err := f.disk.changing(opDurable, f.name); err != nil {
		return err
	}
	f.sync()
	if f.disk.after != nil {
		return f.disk.after(f.name)
	}
	return nil
}

func (f durable) Method() string { return "simulated" }
