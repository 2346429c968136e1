package persist

// Taking over a dead process's file has four steps: lock it, shrink it, export it, and delete it. If this process dies
// after any of them, the next one starts again from the first. Shrinking removes no series, and an export is safe to
// repeat, so nothing is lost or counted twice.
//
// Quipu forgets a stream after some hours. It then rejects points from that time, and takes the next later point for
// a baseline. Each process therefore records the values that it offers in the file, before it sends them. A takeover
// sends those first, and then the current values. If the first become a baseline, only an export with an unknown
// outcome can be lost.
//
// If the record were too low, Quipu would count something twice. So it is used only if these conditions hold:
//
//   - The machine has not rebooted since. After a power loss, a page may be old.
//   - Release 0.1.0 has not begun to take over the file, because it sends values without recording them. It first
//     shrinks the file, which removes the last series' record. It does not shrink a damaged file.

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/persist/stream"
)

var errLocked = errors.New("the file is in use")

// deadFile is a file that no running process owns, and that this process has locked.
type deadFile struct {
	*os.File
	*fileContents
}

// openDeadFile locks, reads and shrinks a file. It returns nil if the file has an owner, or has been deleted.
func openDeadFile(path string) (_ *deadFile, err error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	contents, err := lockAndRead(f)
	if err != nil {
		f.Close()
		if errors.Is(err, errLocked) {
			return nil, nil
		}
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	if contents.damage == nil {
		_ = f.Truncate(int64(contents.used)) // only saves space
	}
	return &deadFile{f, contents}, nil
}

func lockAndRead(f *os.File) (*fileContents, error) {
	if err := lockShared(f); err != nil {
		return nil, err
	}
	return read(f)
}

func read(f *os.File) (*fileContents, error) {
	data, err := io.ReadAll(io.NewSectionReader(f, 0, maxFileBytes))
	if err != nil {
		return nil, err
	}
	return decodeFile(data)
}

// otherFiles returns the paths of the other processes' files, dead or alive. It deletes the
// unfinished files of processes that died in createFile.
func (e *Exporter) otherFiles() ([]string, error) {
	entries, err := os.ReadDir(e.config.Dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	var paths []string
	own := e.store.ownPath()
	for _, entry := range entries {
		path := filepath.Join(e.config.Dir, entry.Name())
		switch {
		case !entry.Type().IsRegular() || path == own:
		case strings.HasSuffix(path, fileSuffix):
			paths = append(paths, path)
		case strings.HasSuffix(path, tempSuffix):
			if info, err := entry.Info(); err == nil && time.Since(info.ModTime()) > time.Minute {
				_ = os.Remove(path) // it holds no counts
			}
		}
	}
	return paths, err
}

// shrinkDeadFiles keeps a crash loop from filling the disk while Quipu is unreachable.
func (e *Exporter) shrinkDeadFiles() {
	paths, _ := e.otherFiles() // takeOver reports the errors
	for _, path := range paths {
		if info, err := os.Stat(path); err != nil || info.Size()%reserveBytes != 0 {
			continue // it has been shrunk
		}
		if f, _ := openDeadFile(path); f != nil {
			f.Close()
		}
	}
}

// takeOver exports and deletes the files of dead processes. It returns an error if Quipu may still lack counts of this
// node. It reports the other failures, because they must not keep the node from being restored.
func (e *Exporter) takeOver(ctx context.Context) error {
	paths, err := e.otherFiles()
	e.status.Report(stream.FileFailure, err)
	for _, path := range paths {
		f, err := openDeadFile(path)
		e.status.Report(stream.FileFailure, err)
		if f == nil {
			continue
		}
		err = e.finish(ctx, f)
		f.Close()
		sameNode := f.Tenant == e.identity.Tenant && f.Service == e.identity.Service && f.Node == e.identity.Node
		if err != nil && (sameNode || !stream.IsRefusal(err)) {
			return err
		}
		e.status.Report(stream.ExportFailure, err)
	}
	return nil
}

// finish exports a dead file, and then deletes it.
func (e *Exporter) finish(ctx context.Context, f *deadFile) error {
	// Dating the points at the process's end puts their counts in the right hour of Quipu's history.
	// They must be later than its last export.
	at := time.Unix(0, f.time).Add(time.Millisecond)
	if now := time.Now(); at.After(now) {
		at = now
	}
	if err := e.exportFile(ctx, f, at); err != nil {
		return fmt.Errorf("%s: %w", f.Name(), err)
	}
	if f.damage != nil {
		e.status.Report(stream.DamageFailure, fmt.Errorf("%s: %w", f.Name(), f.damage))
	}
	if err := os.Remove(f.Name()); !errors.Is(err, os.ErrNotExist) {
		e.status.Report(stream.FileFailure, err)
	}
	return nil
}

// exportFile exports the pending points of f at the given time, or at the current time if Quipu rejects that.
func (e *Exporter) exportFile(ctx context.Context, f *deadFile, at time.Time) error {
	isRejected, err := e.repeatOffered(ctx, f, at)
	if err != nil {
		return err
	}
	if isRejected {
		// Another process may have offered more, before Quipu began to reject that time.
		if f.fileContents, err = read(f.File); err != nil {
			return err
		}
	}
	if isRejected && f.hasOffered {
		at = time.Now()
		if _, err := e.repeatOffered(ctx, f, at); err != nil {
			return err
		}
	}
	for chunk := range slices.Chunk(f.pending, stream.PointsPerRequest) {
		if err := f.recordOffered(chunk); err != nil {
			return err
		}
		rejected, err := e.send(ctx, f.identity, chunk, at)
		if err != nil {
			return err
		}
		e.status.ReportRejection(rejected)
	}
	return nil
}

// repeatOffered exports the values that were offered before the pending points, if they are known.
func (e *Exporter) repeatOffered(ctx context.Context, f *deadFile, before time.Time) (isRejected bool, err error) {
	if !f.hasOffered {
		return false, nil
	}
	points := make([]point, len(f.pending))
	for i, p := range f.pending {
		points[i] = p.repeated()
	}
	for chunk := range slices.Chunk(points, stream.PointsPerRequest) {
		rejected, err := e.send(ctx, f.identity, chunk, before.Add(-time.Nanosecond))
		if err != nil {
			return false, err
		}
		isRejected = isRejected || rejected.Points > 0
	}
	return isRejected, nil
}

// recordOffered writes the values of points to their records of offered values.
func (f *deadFile) recordOffered(points []point) error {
	if !f.hasOffered {
		return nil
	}
	for _, p := range points {
		data, _ := binary.Append(nil, binary.NativeEndian, p.values.words()) // fails only for other types
		if _, err := f.WriteAt(data, p.offeredAt); err != nil {
			return err
		}
	}
	return nil
}
