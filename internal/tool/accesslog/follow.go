package accesslog

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"time"

	"github.com/quipudb/quipu"
)

const (
	pollInterval = 200 * time.Millisecond
	// rotationGrace is how long a rotated log must be idle before it is closed. Its writer may keep
	// appending to it for a while.
	rotationGrace = 10 * time.Second
)

// Follow imports the log at path as it grows, like tail -F, and returns nil when ctx is done. If the
// file is truncated or replaced, Follow imports the new content. It also keeps reading the replaced
// file until that file has not grown for ten seconds. It waits while the server is unavailable.
//
// cfg.Source and cfg.LastLine must not be set, because each file is identified by its own first line
// and may still grow.
func Follow(ctx context.Context, cfg Config, path string, logger *slog.Logger) error {
	if cfg.Source != "" || cfg.LastLine {
		return errors.New("cannot follow a log with Source or LastLine set")
	}
	f := follower{cfg: cfg, path: path, logger: logger}
	defer f.close()
	for {
		more, err := f.poll(ctx)
		if err != nil {
			return err
		}
		delay := pollInterval
		if more {
			delay = 0
		}
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return nil
		}
	}
}

// follower holds the state of Follow.
type follower struct {
	cfg               Config
	path              string
	logger            *slog.Logger
	files             []*followedFile // rotated files, oldest first, then the current file
	warnedMissing     bool            // the log is missing, and this has been logged
	warnedUnavailable bool            // the server is unavailable, and this has been logged
}

type followedFile struct {
	*Importer
	file       *os.File
	lastActive time.Time // when it was last seen to grow
	rotated    bool      // no longer at path
}

// poll imports at most one batch from each file, and reports whether there may be more. Importing a
// long file in one go could miss a log that is created and rotated away in the meantime.
func (f *follower) poll(ctx context.Context) (more bool, err error) {
	if err := f.checkRotation(); err != nil {
		return false, err
	}
	stillOpen := f.files[:0]
	unavailable := false // whether the server failed during this poll
	for _, log := range f.files {
		if unavailable {
			// Skip the remaining files. A timeout for each would delay the next rotation check.
			log.lastActive = time.Now()
			stillOpen = append(stillOpen, log)
			continue
		}
		oldOffset := log.Offset()
		var fileHasMore bool
		if fileHasMore, unavailable, err = f.importBatch(ctx, log); err != nil {
			return false, err
		}
		if fileHasMore || log.Offset() != oldOffset {
			log.lastActive = time.Now()
		}
		more = more || fileHasMore
		if log.rotated && time.Since(log.lastActive) > rotationGrace {
			f.logger.Info("finished importing rotated log", "source", log.Source(), "bytes", log.Offset())
			log.file.Close()
			continue
		}
		stillOpen = append(stillOpen, log)
	}
	f.files = stillOpen
	f.warnedUnavailable = unavailable
	return more, nil
}

// importBatch imports one batch from log. For a retryable server error it returns unavailable instead of
// the error.
func (f *follower) importBatch(ctx context.Context, log *followedFile) (more, unavailable bool, err error) {
	more, err = log.next(ctx)
	var e *quipu.Error
	switch {
	case err == nil:
		return more, false, nil
	case ctx.Err() != nil:
		return false, false, nil
	case errors.Is(err, ErrSourceMismatch) && log.wasTruncated():
		return false, false, nil // checkRotation will reopen the file as a new source
	case errors.As(err, &e) && e.Retryable():
		f.warnOnce(&f.warnedUnavailable, "waiting for the server", err)
		log.lastActive = time.Now() // keep a rotated log open until it is fully imported
		return false, true, nil
	default:
		return false, false, err
	}
}

// warnOnce logs a warning unless *warned is already set, and sets it.
func (f *follower) warnOnce(warned *bool, msg string, err error) {
	if !*warned {
		f.logger.Warn(msg, "reason", err)
	}
	*warned = true
}

// checkRotation opens the file at f.path if it is new, or has been replaced or truncated.
func (f *follower) checkRotation() error {
	info, err := os.Stat(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		f.warnOnce(&f.warnedMissing, "waiting for the log", err)
		return nil // a rotation may be in progress
	}
	if err != nil {
		return err
	}
	f.warnedMissing = false

	if n := len(f.files); n > 0 && !f.files[n-1].rotated {
		current := f.files[n-1]
		old, err := current.file.Stat()
		if err != nil {
			return err
		}
		if os.SameFile(info, old) && current.verify() == nil {
			return nil
		}
		f.logger.Info("the log was rotated", "path", f.path)
		current.rotated = true
		current.lastActive = time.Now()
		if os.SameFile(info, old) {
			// The file was truncated in place, so its old content cannot be read any more.
			current.file.Close()
			f.files = f.files[:n-1]
		}
	}

	file, err := os.Open(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	f.files = append(f.files, &followedFile{Importer: NewFile(f.cfg, file), file: file, lastActive: time.Now()})
	return nil
}

func (f *follower) close() {
	for _, log := range f.files {
		log.file.Close()
	}
}
