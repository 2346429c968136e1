package accesslog

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/background"
)

const (
	pollInterval = 200 * time.Millisecond
	// rotationGrace is how long a rotated log must be idle before it is closed. Its writer may keep
	// appending to it for a while.
	rotationGrace = 5 * time.Minute
	// finishDelay is how long a rotated log must be idle, while its successor has data, before a last line
	// without a newline is considered complete.
	finishDelay = 5 * time.Second
	// scanInterval is how often the log's directory is searched for rotated copies.
	scanInterval = time.Second
	// startupEvidence is the number of mismatched lines that stops Follow before it has counted a request.
	// With fewer lines, and after a rotation, it waits for more.
	startupEvidence = 5
)

// rotatedSuffix matches the numbers and dates that rotation adds to a file name.
var rotatedSuffix = regexp.MustCompile(`^(\.\d{1,3}|[.-]\d{4}-?\d\d-?\d\d[\d._-]*)(\.gz|\.zst)?$`)

// Follow imports the logs at paths as they grow, like tail -F, and returns nil when ctx is done. If a file
// is truncated or replaced, Follow imports the new content, and keeps reading the replaced file until that
// has been idle for five minutes. It waits while a file is missing or unreadable, and while the server is
// unavailable.
//
// cfg.Source and cfg.LastLine must not be set, because each file is a new source and may still grow.
func Follow(ctx context.Context, cfg Config, paths []string, logger *slog.Logger) error {
	if cfg.Source != "" || cfg.LastLine || cfg.Client == nil {
		return errors.New("cannot follow a log in a dry run, or with Source or LastLine set")
	}
	var followers []*follower
	for _, path := range paths {
		f := newFollower(cfg, path, logger)
		defer f.close()
		followers = append(followers, f)
	}
	for {
		delay := pollInterval
		for _, f := range followers {
			more, err := f.poll(ctx)
			if ctx.Err() != nil {
				return nil
			} else if err != nil {
				return err
			} else if more {
				delay = 0
			}
		}
		if !background.Sleep(ctx, delay) {
			return nil
		}
	}
}

// follower follows one path.
type follower struct {
	cfg    Config
	path   string
	logger *slog.Logger
	now    func() time.Time

	files   []*followedFile
	current *followedFile // the file at path, or nil
	rotated bool          // the log has been rotated since the start

	started, lastScan time.Time
	scanned           []os.FileInfo // the rotated copies that need not be opened again

	warnedUnreadable  bool // the log cannot be opened, and this has been logged
	warnedUnavailable bool // the server is unavailable, and this has been logged
}

type followedFile struct {
	*importer
	in           *input
	lastActive   time.Time // when it was last seen to grow
	warnedFormat bool
}

func newFollower(cfg Config, path string, logger *slog.Logger) *follower {
	return &follower{cfg: cfg, path: path, logger: logger, now: time.Now, started: time.Now()}
}

// poll imports at most one batch from each file, and reports whether there may be more. Importing a
// long file in one go could miss a log that is created and rotated away in the meantime.
func (f *follower) poll(ctx context.Context) (more bool, err error) {
	if err := f.checkRotation(ctx); err != nil {
		return false, err
	}
	if f.now().Sub(f.lastScan) >= scanInterval {
		f.openRotatedCopies(ctx)
	}
	for _, log := range slices.Clone(f.files) {
		fileHasMore, err := f.pollFile(ctx, log)
		if e, ok := errors.AsType[*quipu.Error](err); ok && e.Retryable() {
			// Skip the remaining files. A timeout for each would delay the next rotation check.
			f.warnOnce(&f.warnedUnavailable, "waiting for the server", err)
			return false, nil
		} else if err != nil {
			return false, fmt.Errorf("%s: %w", log.name, err)
		}
		more = more || fileHasMore
	}
	f.warnedUnavailable = false
	return more, nil
}

// pollFile imports one batch from log, and closes the log if it has ended and is fully imported.
func (f *follower) pollFile(ctx context.Context, log *followedFile) (more bool, err error) {
	bytesRead := log.scanner.bytesRead
	idle, isRotated := f.now().Sub(log.lastActive), log != f.current
	writerMoved := f.current != nil && f.current.scanner.bytesRead > 0
	ended := log.truncated || isRotated && (idle > rotationGrace || !log.in.canGrow)
	if ended || isRotated && writerMoved && idle > finishDelay {
		log.finishedAt = bytesRead
	}

	more, err = log.step(ctx)
	if log.scanner.bytesRead != bytesRead {
		log.lastActive, ended = f.now(), false
	}
	if e, ok := errors.AsType[*formatError](err); ok && !e.conclusive && (f.rotated || e.lines < startupEvidence) {
		f.warnOnce(&log.warnedFormat, "waiting for a request in the expected format", err)
		more, err = !log.atEOF, nil
	}
	if err != nil || more || !ended {
		return more, err
	}
	s := log.summary()
	f.logger.Info("finished importing rotated log", "source", s.Source, "bytes", s.Offset, "incomplete_bytes", s.LeftBytes)
	log.in.close()
	f.files = slices.DeleteFunc(f.files, func(l *followedFile) bool { return l == log })
	return false, nil
}

// warnOnce logs a warning unless *warned is already set, and sets it.
func (f *follower) warnOnce(warned *bool, msg string, err error) {
	if !*warned {
		f.logger.Warn(msg, "reason", err)
	}
	*warned = true
}

// checkRotation opens the file at f.path if it is new, or has been replaced or truncated.
func (f *follower) checkRotation(ctx context.Context) error {
	info, err := os.Stat(f.path)
	if err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("cannot follow %s: not a regular file", f.path)
	}
	if log := f.current; log != nil && (log.truncated || err == nil && !os.SameFile(info, log.in.info)) {
		f.logger.Info("the log was rotated", "path", f.path)
		f.current, f.rotated, log.lastActive = nil, true, f.now()
	}
	if err == nil && f.current == nil {
		f.current, err = f.open(ctx, f.path)
	}
	if err == nil {
		f.warnedUnreadable = false
	} else if _, ok := errors.AsType[*fs.PathError](err); ok {
		f.warnOnce(&f.warnedUnreadable, "waiting for the log", err) // a rotation may be in progress
		return nil
	}
	return err
}

func (f *follower) open(ctx context.Context, path string) (*followedFile, error) {
	in, err := openFile(ctx, path)
	if err != nil {
		return nil, err
	}
	log := &followedFile{importer: newImporter(f.cfg, in), in: in, lastActive: f.now()}
	log.following = true
	f.files = append(f.files, log)
	return log, nil
}

// openRotatedCopies opens the rotated logs next to f.path that were written after Follow started. They
// hold the lines that the follower had not read yet when the log was copied and truncated, or when it was
// rotated twice between polls. Lines that were already counted are skipped as in any other import.
func (f *follower) openRotatedCopies(ctx context.Context) {
	f.lastScan = f.now()
	dir, base := filepath.Split(f.path)
	entries, _ := os.ReadDir(filepath.Clean(dir)) // following the log itself needs no access to the directory
	var scanned []os.FileInfo
	for _, entry := range entries {
		if suffix, ok := strings.CutPrefix(entry.Name(), base); !ok || !rotatedSuffix.MatchString(suffix) {
			continue
		}
		info, err := entry.Info()
		if err != nil || !info.Mode().IsRegular() || !info.ModTime().After(f.started) {
			continue
		}
		if info.Size() < magicBytes {
			continue // an archive that is being created would be taken for an uncompressed log
		}
		isOpen := func(l *followedFile) bool { return l.in.canGrow && !l.truncated && os.SameFile(l.in.info, info) }
		unchanged := func(old os.FileInfo) bool {
			return os.SameFile(old, info) && old.Size() == info.Size() && old.ModTime().Equal(info.ModTime())
		}
		if !slices.ContainsFunc(f.files, isOpen) && !slices.ContainsFunc(f.scanned, unchanged) {
			log, err := f.open(ctx, dir+entry.Name())
			if _, ok := errors.AsType[*fs.PathError](err); ok || err != nil && f.now().Sub(info.ModTime()) < finishDelay {
				continue // try again after the rotation has renamed, compressed or changed the owner of the file
			} else if err != nil {
				f.logger.Warn("cannot read rotated log", "reason", err)
			} else {
				info, f.rotated = log.in.info, true
			}
		}
		scanned = append(scanned, info)
	}
	f.scanned = scanned
}

func (f *follower) close() {
	for _, log := range f.files {
		log.in.close()
	}
}
