package health

import (
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/raftstore/wal"
)

// DiskMonitor is a file system that times the operations of another. It also times the running
// operations, because a hung disk completes none. It is safe for concurrent use.
//
// Pebble's disk health checks do not fit: they omit reads, and they run on real time.
type DiskMonitor struct {
	wal.FS
	now     func() time.Time
	onWrite func() // called before each log write

	mu        sync.Mutex
	running   map[uint64]diskOp
	lastID    uint64
	completed [diskOpKinds]struct { // since the last sample
		count int
		total time.Duration
	}
}

type diskOp struct {
	kind  diskOpKind
	start time.Time
}

// diskOpKind separates operations, so that many fast ones do not hide the slow ones of another kind.
type diskOpKind int

const (
	diskLogWrite diskOpKind = iota
	diskOverwrite
	// diskBulk covers all other operations. Commits rarely wait for them, and some take long on a
	// healthy disk, such as the sync of a large file. Slow reads show as lag.
	diskBulk
	diskOpKinds
)

// bulkStall is the duration from which a running diskBulk operation counts as a delay.
const bulkStall = 3 * time.Second

// NewDiskMonitor wraps fs. Pass the result to NewMonitor before the first log write.
func NewDiskMonitor(fs wal.FS, now func() time.Time) *DiskMonitor {
	return &DiskMonitor{FS: fs, now: now, running: make(map[uint64]diskOp)}
}

func (m *DiskMonitor) begin(kind diskOpKind) (id uint64) {
	op := diskOp{kind, m.now()}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lastID++
	m.running[m.lastID] = op
	return m.lastID
}

func (m *DiskMonitor) end(id uint64) {
	now := m.now()
	m.mu.Lock()
	defer m.mu.Unlock()
	op := m.running[id]
	delete(m.running, id)
	m.completed[op.kind].count++
	m.completed[op.kind].total += now.Sub(op.start)
}

// diskSample describes the disk since the previous sample.
type diskSample struct {
	// delay is the highest mean duration of any kind of operation, or the age of a running operation if
	// that is higher. It is valid only if measured is true.
	delay    time.Duration
	measured bool
	oldest   time.Duration // age of the oldest running operation
}

func (m *DiskMonitor) sample() (s diskSample) {
	now := m.now()
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range m.completed[:diskBulk] {
		if c.count > 0 {
			s.delay = max(s.delay, c.total/time.Duration(c.count))
		}
	}
	// Overwrites go to the page cache, so they alone cannot show that it is healthy.
	s.measured = m.completed[diskLogWrite].count > 0 || s.delay > minSlowDelay
	clear(m.completed[:])
	for _, op := range m.running {
		age := now.Sub(op.start)
		s.oldest = max(s.oldest, age)
		if age > bulkStall || age > minSlowDelay && op.kind != diskBulk {
			s.delay, s.measured = max(s.delay, age), true
		}
	}
	return s
}

// Unwrap implements wal.FS.
func (m *DiskMonitor) Unwrap() vfs.FS { return m.FS }

// Rename implements wal.FS.
func (m *DiskMonitor) Rename(from, to string) error {
	defer m.end(m.begin(diskBulk))
	return m.FS.Rename(from, to)
}

// Create implements wal.FS.
func (m *DiskMonitor) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	defer m.end(m.begin(diskBulk))
	return m.monitor(m.FS.Create(name, category))
}

// Open implements wal.FS.
func (m *DiskMonitor) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	defer m.end(m.begin(diskBulk))
	return m.monitor(m.FS.Open(name, opts...))
}

// OpenReadWrite implements wal.FS.
func (m *DiskMonitor) OpenReadWrite(
	name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption,
) (vfs.File, error) {
	return m.monitor(m.FS.OpenReadWrite(name, category, opts...))
}

// OpenDir implements wal.FS.
func (m *DiskMonitor) OpenDir(name string) (vfs.File, error) { return m.monitor(m.FS.OpenDir(name)) }

func (m *DiskMonitor) monitor(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return &monitoredFile{f, m}, nil
}

// OpenDurable implements wal.FS.
func (m *DiskMonitor) OpenDurable(name string) (wal.File, error) {
	f, err := m.FS.OpenDurable(name)
	if err != nil {
		return nil, err
	}
	return &monitoredSegment{f, m}, nil
}

type monitoredFile struct {
	vfs.File
	disk *DiskMonitor
}

func (f *monitoredFile) ReadAt(p []byte, off int64) (int, error) {
	defer f.disk.end(f.disk.begin(diskBulk))
	return f.File.ReadAt(p, off)
}

func (f *monitoredFile) WriteAt(p []byte, off int64) (int, error) {
	defer f.disk.end(f.disk.begin(diskOverwrite))
	return f.File.WriteAt(p, off)
}

func (f *monitoredFile) Write(p []byte) (int, error) {
	defer f.disk.end(f.disk.begin(diskBulk))
	return f.File.Write(p)
}

func (f *monitoredFile) Sync() error {
	defer f.disk.end(f.disk.begin(diskBulk))
	return f.File.Sync()
}

func (f *monitoredFile) SyncData() error {
	defer f.disk.end(f.disk.begin(diskBulk))
	return f.File.SyncData()
}

type monitoredSegment struct {
	wal.File
	disk *DiskMonitor
}

func (f *monitoredSegment) WriteDurable(p []byte, off int64) error {
	f.disk.onWrite()
	defer f.disk.end(f.disk.begin(diskLogWrite))
	return f.File.WriteDurable(p, off)
}
