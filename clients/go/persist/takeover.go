package persist

// Taking over a dead process's file has four steps: lock it, shrink it, export it, and delete it. If this process dies
// after any of them, the next one starts again from the first. Shrinking removes no series, and an export is safe to
// repeat, so nothing is lost or counted twice.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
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
	data, err := io.ReadAll(io.LimitReader(f, maxFileBytes))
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
	e.status.report(fileFailure, err)
	for _, path := range paths {
		f, err := openDeadFile(path)
		e.status.report(fileFailure, err)
		if f == nil {
			continue
		}
		err = e.finish(ctx, f)
		f.Close()
		sameNode := f.Tenant == e.identity.Tenant && f.Service == e.identity.Service && f.Node == e.identity.Node
		if err != nil && (sameNode || !isRefusal(err)) {
			return err
		}
		e.status.report(exportFailure, err)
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
	for chunk := range slices.Chunk(f.pending, pointsPerRequest) {
		if _, err := e.export(ctx, f.identity, chunk, at); err != nil {
			return fmt.Errorf("%s: %w", f.Name(), err)
		}
	}
	if f.damage != nil {
		e.status.report(damageFailure, fmt.Errorf("%s: %w", f.Name(), f.damage))
	}
	if err := os.Remove(f.Name()); !errors.Is(err, os.ErrNotExist) {
		e.status.report(fileFailure, err)
	}
	return nil
}
