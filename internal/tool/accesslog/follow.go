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
	followPoll = 200 * time.Millisecond
	// followGrace is how long a log that was rotated away may be idle before it
	// is left: its writer may keep it open for a while.
	followGrace = 10 * time.Second
)

// Follow counts the log at path and goes on as it grows, until ctx ends, when
// it returns nil. When another file appears at path, or the file begins anew,
// it goes on with that one, and with the old one until that has not grown for
// ten seconds. While the server can't be reached it waits, and says so in the
// log. cfg.Source must be empty: each file is named by its own first line.
func Follow(ctx context.Context, cfg Config, path string, logger *slog.Logger) error {
	if cfg.Source != "" || cfg.LastLine {
		return errors.New("a log that is followed has neither a source's name nor a last line")
	}
	f := follower{cfg: cfg, path: path, logger: logger}
	defer f.close()
	for {
		more, err := f.poll(ctx)
		if err != nil {
			return err
		}
		pause := followPoll
		if more {
			pause = 0
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil
		}
	}
}

// follower holds the files being counted; the last is the one at path.
type follower struct {
	cfg     Config
	path    string
	logger  *slog.Logger
	files   []*followed
	missing bool // the log at path, already said
	waiting bool // for the server, already said
}

type followed struct {
	*Importer
	file  *os.File
	grown time.Time // when it was last seen to grow
	past  bool      // no longer at path
}

// poll counts one batch of each file: while a long one is counted others may come, and be
// rotated away. more is false when all are counted up to their ends.
func (f *follower) poll(ctx context.Context) (more bool, err error) {
	if err := f.look(); err != nil {
		return false, err
	}
	kept, away := f.files[:0], false
	for _, l := range f.files {
		if away {
			// Each would wait for the server as long, and nobody look for new logs.
			l.grown = time.Now()
			kept = append(kept, l)
			continue
		}
		was, goesOn := l.Offset(), false
		if goesOn, away, err = f.count(ctx, l); err != nil {
			return false, err
		}
		if goesOn || l.Offset() != was {
			l.grown = time.Now()
		}
		more = more || goesOn
		if l.past && time.Since(l.grown) > followGrace {
			f.logger.Info("the rotated log is counted", "source", l.Source(), "bytes", l.Offset())
			l.file.Close()
			continue
		}
		kept = append(kept, l)
	}
	f.files, f.waiting = kept, away
	return more, nil
}

// count counts a batch; what may pass is logged and tried again. away: the log waits for the server.
func (f *follower) count(ctx context.Context, l *followed) (more, away bool, err error) {
	more, err = l.next(ctx)
	e := (*quipu.Error)(nil)
	switch {
	case err == nil:
		return more, false, nil
	case ctx.Err() != nil:
		return false, false, nil
	case errors.Is(err, ErrOtherLog) && l.begunAnew():
		return false, false, nil // look will see it too, and open it as another one
	case errors.As(err, &e) && e.Retryable():
		f.wait(&f.waiting, "waiting for the server", err)
		l.grown = time.Now() // for all we know: a rotated log is not left before it is counted
		return false, true, nil
	default:
		return false, false, err
	}
}

// wait says once what is waited for.
func (f *follower) wait(said *bool, what string, err error) {
	if !*said {
		f.logger.Warn(what, "reason", err)
	}
	*said = true
}

// look opens what lies at path if it is not the file that is being counted.
func (f *follower) look() error {
	info, err := os.Stat(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		f.wait(&f.missing, "waiting for the log", err)
		return nil // between two steps of a rotation
	}
	if err != nil {
		return err
	}
	f.missing = false
	if n := len(f.files); n > 0 && !f.files[n-1].past {
		current := f.files[n-1]
		old, err := current.file.Stat()
		if err != nil {
			return err
		}
		if os.SameFile(info, old) && current.verify() == nil {
			return nil
		}
		f.logger.Info("the log was rotated", "path", f.path)
		current.past, current.grown = true, time.Now()
		if os.SameFile(info, old) {
			// Begun anew in place: nothing is left of the old one.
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
	f.files = append(f.files, &followed{Importer: NewFile(f.cfg, file), file: file, grown: time.Now()})
	return nil
}

func (f *follower) close() {
	for _, l := range f.files {
		l.file.Close()
	}
}
