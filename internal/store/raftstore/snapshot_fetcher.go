package raftstore

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/background"
)

// fetcher fetches a snapshot and installs it.
type fetcher struct {
	env
	lifecycle    *lifecycle
	replica      *replica
	router       *router
	appliedIndex func() uint64
	install      func(path string, index, term uint64) error

	task background.Task

	mu       sync.Mutex
	source   uint64 // the member that has it, 0 if none is fetched
	answered *chunk
	data     []byte

	// Owned by the task:
	path    string // the folder, empty until the first answer
	head    chunk  // index, term, files and session
	want    fetchRequest
	asked   bool      // it waits for an answer
	askAt   time.Time // when it will ask next, or again
	tries   int
	file    vfs.File
	fetched int64
	began   time.Time

	installed atomic.Uint64
}

func (f *fetcher) start() {
	f.task = f.cfg.Background.Start("fetch snapshot", background.Never, f.step)
}

// from begins to fetch from a member, unless that is under way.
func (f *fetcher) from(source uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.source == 0 {
		f.source = source
		f.task.Wake()
	}
}

// got takes an answer.
func (f *fetcher) got(from uint64, payload []byte) {
	c := new(chunk)
	data, err := c.decode(payload)
	f.mu.Lock()
	defer f.mu.Unlock()
	if err != nil || from != f.source || f.answered != nil {
		return // as if it had been lost
	}
	f.answered, f.data = c, data
	f.task.Wake()
}

func (f *fetcher) running() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.source != 0
}

func (f *fetcher) step() time.Duration {
	f.mu.Lock()
	source, answer, data := f.source, f.answered, f.data
	f.answered, f.data = nil, nil
	f.mu.Unlock()
	if source == 0 {
		return background.Never
	}
	now := f.cfg.Now()
	if answer != nil && f.wanted(answer) {
		done, err := f.take(answer, data)
		if err != nil {
			f.logger.Error("a snapshot could not be fetched; it is asked for again", "member", source, "error", err)
		}
		if done || err != nil {
			return f.end()
		}
		f.asked, f.tries = false, 0
		f.askAt = now.Add(time.Duration(len(data)) * time.Second / fetchRate)
	}
	if wait := f.askAt.Sub(now); wait > 0 {
		return wait
	}
	if f.asked { // and no answer came
		if f.tries++; f.tries > fetchTries {
			f.logger.Warn("a snapshot could not be fetched: no answer", "member", source)
			return f.end()
		}
	}
	f.asked, f.askAt = true, now.Add(fetchAgainAfter)
	request, err := json.Marshal(f.want)
	if err != nil {
		panic(err) // plain data
	}
	f.cfg.Transport.Send(source, kindFetch, request)
	f.router.flush()
	return fetchAgainAfter
}

// wanted reports whether it is the answer to the last request.
func (f *fetcher) wanted(c *chunk) bool {
	return c.Gone || c.fetchRequest == f.want || f.want.Session == 0 && c.File == wholeSnapshot
}

// end lets go of what was begun. The leader finds out what this node needs.
func (f *fetcher) end() time.Duration {
	if f.file != nil {
		f.file.Close()
	}
	f.path, f.head, f.want, f.file, f.fetched = "", chunk{}, fetchRequest{}, nil, 0
	f.asked, f.askAt, f.tries = false, time.Time{}, 0
	f.mu.Lock()
	f.source, f.answered, f.data = 0, nil, nil
	f.mu.Unlock()
	return background.Never
}

// take writes the data of an answer, and says what is wanted next.
func (f *fetcher) take(c *chunk, data []byte) (done bool, err error) {
	fs := f.cfg.FS
	switch {
	case c.Gone:
		return false, errors.New("the other member does not have it any more")
	case f.want.Session == 0:
		if applied := f.appliedIndex(); c.Index <= applied {
			return true, nil // this node has gone on meanwhile
		}
		for _, file := range c.Files {
			if file.Name != fs.PathBase(file.Name) || file.Name == "" || file.Name[0] == '.' || file.Bytes < 0 {
				return false, fmt.Errorf("a snapshot with a file named %q", file.Name)
			}
		}
		if f.path, err = f.replica.dir.NewState(); err != nil {
			return false, err
		}
		f.head, f.began = *c, f.cfg.Now()
		f.logger.Info("fetching a snapshot", "entry", c.Index, "files", len(c.Files), "bytes", totalBytes(c.Files))
		f.want = fetchRequest{Session: c.Session}
	default:
		if f.file == nil {
			if f.file, err = fs.Create(fs.PathJoin(f.path, f.head.Files[f.want.File].Name), vfs.WriteCategoryUnspecified); err != nil {
				return false, err
			}
		}
		if _, err := f.file.Write(data); err != nil {
			return false, err
		}
		f.want.Offset += int64(len(data))
		f.fetched += int64(len(data))
		if len(data) == 0 && f.want.Offset < f.head.Files[f.want.File].Bytes {
			return false, io.ErrUnexpectedEOF
		}
	}
	for f.want.File < len(f.head.Files) && f.want.Offset >= f.head.Files[f.want.File].Bytes {
		if err := f.finishFile(); err != nil {
			return false, err
		}
	}
	if f.want.File < len(f.head.Files) {
		return false, nil
	}
	if err := f.install(f.path, f.head.Index, f.head.Term); err != nil {
		f.lifecycle.fail(fmt.Errorf("install the snapshot at entry %d: %w", f.head.Index, err))
		return true, nil
	}
	f.installed.Add(1)
	f.logger.Info("snapshot installed", "entry", f.head.Index, "bytes", f.fetched, "took", f.cfg.Now().Sub(f.began))
	return true, nil
}

// finishFile makes the present file durable, and goes on to the next.
func (f *fetcher) finishFile() (err error) {
	if f.file == nil { // an empty one
		fs := f.cfg.FS
		f.file, err = fs.Create(fs.PathJoin(f.path, f.head.Files[f.want.File].Name), vfs.WriteCategoryUnspecified)
		if err != nil {
			return err
		}
	}
	err = errors.Join(f.file.Sync(), f.file.Close())
	f.file = nil
	f.want.File, f.want.Offset = f.want.File+1, 0
	return err
}
