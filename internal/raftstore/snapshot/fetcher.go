package snapshot

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/raftstore/cluster"
	"github.com/quipudb/quipu/internal/raftstore/replica"
	"github.com/quipudb/quipu/internal/store"
)

// Fetcher downloads a snapshot from another member and installs it. protocol.go describes the
// protocol.
type Fetcher struct {
	replica.Env
	replica      *replica.Replica
	router       *cluster.Router
	checkpoints  *Checkpointer
	appliedIndex func() uint64
	install      func(path string, index, term uint64) error

	task background.Task

	mu       sync.Mutex
	source   uint64       // raft ID of the serving member, or 0 if no transfer is running
	response *chunkHeader // received, but not yet processed by the task
	data     []byte       // file data of response

	// Owned by the task:
	path         string // destination directory; empty until the manifest arrives
	manifest     chunkHeader
	nextRequest  fetchRequest
	inFlight     bool      // nextRequest has been sent
	sendAt       time.Time // when to send or repeat nextRequest
	retries      int
	file         vfs.File
	fetchedBytes int64
	startedAt    time.Time

	installed atomic.Uint64
}

// NewFetcher returns a fetcher that passes each verified snapshot to install, unless appliedIndex has
// already reached it. A lack of space shows in the checkpointer's DiskFull.
func NewFetcher(
	e replica.Env, r *replica.Replica, router *cluster.Router, checkpoints *Checkpointer,
	appliedIndex func() uint64, install func(path string, index, term uint64) error,
) *Fetcher {
	return &Fetcher{
		Env: e, replica: r, router: router, checkpoints: checkpoints, appliedIndex: appliedIndex, install: install,
	}
}

// Installed returns the number of snapshots that have been installed.
func (f *Fetcher) Installed() uint64 { return f.installed.Load() }

// Start starts the task, which sleeps until FetchFrom.
func (f *Fetcher) Start() {
	f.task = f.Config.Background.Start("fetch snapshot", background.Never, f.step)
}

// FetchFrom starts a transfer from a member, unless one is already running.
func (f *Fetcher) FetchFrom(source uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.source == 0 {
		f.source = source
		f.task.Wake()
	}
}

// HandleChunk passes a response to the task.
func (f *Fetcher) HandleChunk(from uint64, payload []byte) {
	c := new(chunkHeader)
	data, err := c.decode(payload)
	f.mu.Lock()
	defer f.mu.Unlock()
	if err != nil || from != f.source || f.response != nil {
		return // the request is repeated if necessary
	}
	f.response, f.data = c, data
	f.task.Wake()
}

// Running reports whether a transfer is in progress.
func (f *Fetcher) Running() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.source != 0
}

// step processes the pending response, if any, and sends the next request when it is due.
func (f *Fetcher) step() time.Duration {
	f.mu.Lock()
	source, header, data := f.source, f.response, f.data
	f.response, f.data = nil, nil
	f.mu.Unlock()
	if source == 0 {
		return background.Never
	}
	now := f.Config.Now()
	if header != nil && f.expects(header) {
		done, err := f.storeChunk(header, data)
		if !done && replica.IsNoSpace(err) {
			return f.waitForSpace(err)
		}
		if err != nil {
			f.Logger.Error("snapshot fetch failed", "member", source, "error", err)
		}
		if errors.Is(err, store.ErrIncompatible) {
			f.Lifecycle.Fail(err)
		}
		if errors.Is(err, replica.ErrCorrupt) {
			f.send(source, fetchRequest{Session: f.manifest.Session, Rejected: true})
		}
		if done || err != nil {
			return f.reset()
		}
		f.inFlight, f.retries = false, 0
		f.sendAt = now.Add(time.Duration(len(data)) * time.Second / maxFetchRate)
	}
	if wait := f.sendAt.Sub(now); wait > 0 {
		return wait
	}
	if f.inFlight { // the request timed out
		f.retries++
		if f.retries > maxFetchRetries {
			f.Logger.Warn("snapshot fetch timed out", "member", source)
			return f.reset()
		}
	}
	f.inFlight, f.sendAt = true, now.Add(fetchTimeout)
	f.send(source, f.nextRequest)
	return fetchTimeout
}

func (f *Fetcher) send(to uint64, r fetchRequest) {
	request, err := json.Marshal(r)
	if err != nil {
		panic(err) // this type always marshals
	}
	f.Config.Transport.Send(to, cluster.KindFetch, request)
	f.router.Flush()
}

// expects reports whether c responds to the latest request or ends the session.
func (f *Fetcher) expects(c *chunkHeader) bool {
	return c.SessionLost || c.fetchRequest == f.nextRequest || f.nextRequest.Session == 0 && c.File == manifestFile
}

// checkSpace returns ENOSPC if the files would take the free space below the minimum.
func (f *Fetcher) checkSpace(files []snapshotFile) error {
	needed := uint64(totalBytes(files) + f.Config.MinFreeSpaceBytes)
	if usage, err := f.Config.FS.GetDiskUsage(f.Config.Dir); err == nil && usage.AvailBytes < needed {
		return fmt.Errorf("%w: the snapshot and --min-free-space need %d MiB, but the disk has %d MiB free; enlarge it",
			syscall.ENOSPC, needed>>20+1, usage.AvailBytes>>20)
	}
	return nil
}

// waitForSpace reports a full disk, and schedules another request for the manifest. The transfer keeps running, so
// that further offers from the leader do not cut the wait short.
func (f *Fetcher) waitForSpace(cause error) time.Duration {
	delay := fetchTimeout
	if f.fetchedBytes > 0 {
		delay = refetchDelay
	}
	f.discard()
	f.sendAt = f.Config.Now().Add(delay)
	if !f.checkpoints.noSnapshotSpace.Swap(true) {
		f.Logger.Error("no space for a snapshot; rejecting writes", "dir", f.Config.Dir, "error", cause)
		f.checkpoints.onDiskFull()
	}
	return delay
}

// reset ends the transfer. If this node still needs a snapshot, the leader offers one again.
func (f *Fetcher) reset() time.Duration {
	f.discard()
	f.checkpoints.noSnapshotSpace.Store(false)
	f.mu.Lock()
	f.source, f.response, f.data = 0, nil, nil
	f.mu.Unlock()
	return background.Never
}

// discard removes the files of an unfinished download, and forgets its progress.
func (f *Fetcher) discard() {
	if f.file != nil {
		f.file.Close()
	}
	if f.path != "" {
		_ = f.Config.FS.RemoveAll(f.path) // on failure, NewState or the next Open retries
	}
	f.path = ""
	f.manifest = chunkHeader{}
	f.nextRequest = fetchRequest{}
	f.inFlight = false
	f.sendAt = time.Time{}
	f.retries = 0
	f.file = nil
	f.fetchedBytes = 0
}

// storeChunk processes a response and advances nextRequest. After the last chunk, it verifies and
// installs the snapshot.
func (f *Fetcher) storeChunk(c *chunkHeader, data []byte) (done bool, err error) {
	fs := f.Config.FS
	switch {
	case c.SessionLost:
		return false, errors.New("snapshot is no longer available")
	case f.nextRequest.Session == 0: // c is the manifest
		if applied := f.appliedIndex(); c.Index <= applied {
			return true, nil // this node has caught up in the meantime
		}
		for _, file := range c.Files {
			if file.Name != fs.PathBase(file.Name) || file.Name == "" || file.Name[0] == '.' || file.Bytes < 0 {
				return false, fmt.Errorf("invalid file %q in snapshot manifest", file.Name)
			}
		}
		if f.path, err = f.replica.Dir().NewState(); err != nil {
			return false, err
		}
		if err := f.checkSpace(c.Files); err != nil {
			return false, err
		}
		f.checkpoints.noSnapshotSpace.Store(false)
		f.manifest, f.startedAt = *c, f.Config.Now()
		f.Logger.Info("fetching snapshot", "index", c.Index, "files", len(c.Files), "bytes", totalBytes(c.Files))
		f.nextRequest = fetchRequest{Session: c.Session}
	default: // c is a chunk of the current file
		if err := f.ensureFile(); err != nil {
			return false, err
		}
		if _, err := f.file.Write(data); err != nil {
			return false, err
		}
		f.nextRequest.Offset += int64(len(data))
		f.fetchedBytes += int64(len(data))
		if len(data) == 0 && f.nextRequest.Offset < f.manifest.Files[f.nextRequest.File].Bytes {
			return false, io.ErrUnexpectedEOF
		}
	}

	// Finish the current file if it is complete, along with any empty files that follow it.
	for f.nextRequest.File < len(f.manifest.Files) && f.nextRequest.Offset >= f.manifest.Files[f.nextRequest.File].Bytes {
		if err := f.finishFile(); err != nil {
			return false, err
		}
	}
	if f.nextRequest.File < len(f.manifest.Files) {
		return false, nil
	}
	if err := replica.VerifySnapshot(fs, f.path, f.manifest.Index); err != nil {
		return false, fmt.Errorf("keeping the current state, because the snapshot failed verification: %w", err)
	}
	path := f.path
	f.path = "" // never discard these files: even a failed installation may have made them the current state
	if err := f.install(path, f.manifest.Index, f.manifest.Term); err != nil {
		return true, err // install has already failed the store
	}
	f.installed.Add(1)
	f.Logger.Info("snapshot installed",
		"index", f.manifest.Index, "bytes", f.fetchedBytes, "duration", f.Config.Now().Sub(f.startedAt))
	return true, nil
}

// ensureFile creates the current file unless it is already open.
func (f *Fetcher) ensureFile() (err error) {
	if f.file == nil {
		path := f.Config.FS.PathJoin(f.path, f.manifest.Files[f.nextRequest.File].Name)
		f.file, err = f.Config.FS.Create(path, vfs.WriteCategoryUnspecified)
	}
	return err
}

// finishFile syncs and closes the current file, and advances to the next one.
func (f *Fetcher) finishFile() error {
	if err := f.ensureFile(); err != nil { // an empty file has no chunks
		return err
	}
	err := errors.Join(f.file.Sync(), f.file.Close())
	f.file = nil
	f.nextRequest.File++
	f.nextRequest.Offset = 0
	return err
}
