package raftstore

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/ledger"
)

// A member whose next entries were cut from the leader's log fetches a snapshot:
// the files of the leader's last checkpoint, chunk by chunk. It asks for each
// chunk, so that its own disk sets the pace, and asks again where an answer is
// lost. While it does, the log behind the snapshot stays (within a bound).
//
// The files go into a new folder beside the state. When all are durable one
// rename makes them the state, and the log goes on behind them. If the node stops
// in between, it has the former state, or the new one whole.

const (
	// chunkBytes is how much of a file is sent at once.
	chunkBytes = 512 << 10
	// fetchAgainAfter is when a chunk counts as lost.
	fetchAgainAfter = 2 * time.Second
	// fetchTries is for how many lost chunks in a row a member is asked.
	fetchTries = 10
	// fetchRate is how many bytes a second a member asks for at most, so that the
	// others go on as fast as before.
	fetchRate = 64 << 20
	// serveIdle is how long a snapshot is kept for a member that asks no more.
	serveIdle = time.Minute
)

// fetchRequest asks for the part of a snapshot at File and Offset. Session 0 asks
// for a new snapshot.
type fetchRequest struct {
	Session uint64 `json:"session"`
	File    int    `json:"file"`
	Offset  int64  `json:"offset"`
}

// outgoing begins the names of folders that hold snapshots for others. What a crash
// left of them is removed at the next start.
const outgoing = "outgoing-"

func removeOutgoing(fs vfs.FS, dir string) error {
	names, err := fs.List(dir)
	for _, name := range names {
		if strings.HasPrefix(name, outgoing) {
			err = errors.Join(err, fs.RemoveAll(fs.PathJoin(dir, name)))
		}
	}
	return err
}

// wholeSnapshot, as File, marks the answer that tells of the snapshot.
const wholeSnapshot = -1

// chunk is the answer; the data follows it. Index, Term and Files are those of
// the whole snapshot.
type chunk struct {
	fetchRequest
	Index uint64         `json:"index"`
	Term  uint64         `json:"term"`
	Files []snapshotFile `json:"files,omitempty"` // in the first answer
	Gone  bool           `json:"gone,omitempty"`  // the session: begin anew
}

type snapshotFile struct {
	Name  string `json:"name"`
	Bytes int64  `json:"bytes"`
}

// A chunk is encoded as uvarint length and JSON of chunk, then the data.
func (c *chunk) encode(data []byte) []byte {
	head, err := json.Marshal(c)
	if err != nil {
		panic(err) // plain data
	}
	out := binary.AppendUvarint(make([]byte, 0, len(head)+len(data)+binary.MaxVarintLen64), uint64(len(head)))
	return append(append(out, head...), data...)
}

func (c *chunk) decode(payload []byte) (data []byte, err error) {
	n, used := binary.Uvarint(payload)
	if used <= 0 || n > uint64(len(payload)-used) {
		return nil, errors.New("malformed chunk")
	}
	payload = payload[used:]
	return payload[n:], json.Unmarshal(payload[:n], c)
}

// fetcher fetches a snapshot and installs it.
type fetcher struct {
	s    *Store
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

func newFetcher(s *Store) *fetcher {
	f := &fetcher{s: s}
	f.task = s.tasks.Start("fetch snapshot", background.Never, f.step)
	return f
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
	now := f.s.cfg.Now()
	if answer != nil && f.wanted(answer) {
		done, err := f.take(answer, data)
		if err != nil {
			f.s.logger.Error("a snapshot could not be fetched; it is asked for again", "member", source, "error", err)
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
			f.s.logger.Warn("a snapshot could not be fetched: no answer", "member", source)
			return f.end()
		}
	}
	f.asked, f.askAt = true, now.Add(fetchAgainAfter)
	request, err := json.Marshal(f.want)
	if err != nil {
		panic(err) // plain data
	}
	f.s.cfg.Transport.Send(source, kindFetch, request)
	f.s.flush()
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
	fs := f.s.cfg.FS
	switch {
	case c.Gone:
		return false, errors.New("the other member does not have it any more")
	case f.want.Session == 0:
		if applied := f.s.reads.upTo(); c.Index <= applied {
			return true, nil // this node has gone on meanwhile
		}
		for _, file := range c.Files {
			if file.Name != fs.PathBase(file.Name) || file.Name == "" || file.Name[0] == '.' || file.Bytes < 0 {
				return false, fmt.Errorf("a snapshot with a file named %q", file.Name)
			}
		}
		if f.path, err = f.s.dir.NewState(); err != nil {
			return false, err
		}
		f.head, f.began = *c, f.s.cfg.Now()
		f.s.logger.Info("fetching a snapshot", "entry", c.Index, "files", len(c.Files), "bytes", totalBytes(c.Files))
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
	if err := f.s.install(f.path, f.head.Index, f.head.Term); err != nil {
		f.s.fail(fmt.Errorf("install the snapshot at entry %d: %w", f.head.Index, err))
		return true, nil
	}
	f.installed.Add(1)
	f.s.logger.Info("snapshot installed", "entry", f.head.Index, "bytes", f.fetched, "took", f.s.cfg.Now().Sub(f.began))
	return true, nil
}

// finishFile makes the present file durable, and goes on to the next.
func (f *fetcher) finishFile() (err error) {
	if f.file == nil { // an empty one
		fs := f.s.cfg.FS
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

func totalBytes(files []snapshotFile) (n int64) {
	for _, f := range files {
		n += f.Bytes
	}
	return n
}

// install replaces the state by the one in path, and opens the store's parts
// anew, as after a crash: what was queued for log and ledger was promised to
// nobody.
func (s *Store) install(path string, index, term uint64) error {
	s.checkpoints.mu.Lock()
	defer s.checkpoints.mu.Unlock()
	s.parts.Lock()
	defer s.driver.Wake()
	defer s.parts.Unlock()
	if applied, _ := s.ledger.Applied(); applied >= index {
		return nil
	}
	if err := errors.Join(s.ledger.Close(), s.log.Close()); err != nil {
		return err
	}
	s.ledger, s.log = nil, nil
	if err := s.dir.SwitchState(path, index, term); err != nil {
		return err
	}
	s.appends.empty()
	s.applies.empty()
	s.inbox.empty()
	s.leaderIs(0, false) // the new core knows of none from the beginning, and does not say so
	if err := s.openParts(); err != nil {
		return err
	}
	s.clock.goOn(s.ledger.LogTime())
	s.reads.applied(s.ledger.Applied())
	s.reads.missed()
	s.outbox.missed()
	for _, i := range s.ledger.Incarnations() {
		if i.ID == s.life.id && !i.Ended {
			s.life.found(i.Index)
		}
	}
	return nil
}

// server sends snapshots to members that ask.
type server struct {
	s    *Store
	task background.Task

	mu       sync.Mutex
	requests map[uint64]fetchRequest // the last of each member
	sessions map[uint64]*session     // by member
	last     uint64                  // session
}

// session is a snapshot that a member fetches.
type session struct {
	id      uint64
	path    string
	head    chunk
	askedAt time.Time
	begun   bool // the member has asked for a part of it
}

func newServer(s *Store) *server {
	v := &server{s: s, requests: make(map[uint64]fetchRequest), sessions: make(map[uint64]*session)}
	v.last = uint64(s.cfg.Now().UnixNano()) // a session of a former life is told from one of this
	v.task = s.tasks.Start("serve snapshots", background.Never, v.step)
	return v
}

// asked takes a request.
func (v *server) asked(from uint64, payload []byte) {
	var r fetchRequest
	if json.Unmarshal(payload, &r) != nil {
		return
	}
	v.mu.Lock()
	v.requests[from] = r
	v.mu.Unlock()
	v.task.Wake()
}

// needed returns the least entry behind which a snapshot is being fetched.
func (v *server) needed(index uint64) uint64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, s := range v.sessions {
		index = min(index, s.head.Index)
	}
	return index
}

func (v *server) step() time.Duration {
	now := v.s.cfg.Now()
	v.mu.Lock()
	requests := v.requests
	v.requests = make(map[uint64]fetchRequest)
	v.mu.Unlock()
	members := make([]uint64, 0, len(requests))
	for id := range requests {
		members = append(members, id)
	}
	slices.Sort(members)
	for _, id := range members {
		answer, data, err := v.answer(id, requests[id], now)
		if err != nil {
			v.s.logger.Error("a snapshot can't be served", "member", id, "error", err)
			answer, data = &chunk{fetchRequest: requests[id], Gone: true}, nil
		}
		v.s.cfg.Transport.Send(id, kindChunk, answer.encode(data))
	}
	v.s.flush()
	if v.expire(now) {
		return serveIdle
	}
	return background.Never
}

func (v *server) answer(from uint64, r fetchRequest, now time.Time) (*chunk, []byte, error) {
	v.mu.Lock()
	s := v.sessions[from]
	v.mu.Unlock()
	if r.Session == 0 {
		last := ask(v.s, func(l *ledger.Ledger) uint64 { index, _ := l.CheckpointIndex(); return index })
		if s != nil && !s.begun && s.head.Index == last {
			return &s.head, nil, nil // it asks again, since the answer took long, and may have that by now
		}
		s, err := v.begin(from, now)
		if err != nil {
			return nil, nil, err
		}
		return &s.head, nil, nil
	}
	if s == nil || s.id != r.Session || r.File < 0 || r.File >= len(s.head.Files) {
		return &chunk{fetchRequest: r, Gone: true}, nil, nil
	}
	s.askedAt, s.begun = now, true
	fs, file := v.s.cfg.FS, s.head.Files[r.File]
	f, err := fs.Open(fs.PathJoin(s.path, file.Name))
	if err != nil {
		return nil, nil, err
	}
	defer f.Close()
	data := make([]byte, min(max(file.Bytes-r.Offset, 0), chunkBytes))
	if _, err := f.ReadAt(data, r.Offset); err != nil && (len(data) > 0 || !errors.Is(err, io.EOF)) {
		return nil, nil, fmt.Errorf("read %s at %d: %w", file.Name, r.Offset, err)
	}
	return &chunk{fetchRequest: r, Index: s.head.Index, Term: s.head.Term}, data, nil
}

// begin makes a snapshot for a member.
func (v *server) begin(from uint64, now time.Time) (*session, error) {
	v.drop(from)
	store, fs := v.s, v.s.cfg.FS
	v.mu.Lock()
	v.last++
	s := &session{id: v.last, askedAt: now}
	v.mu.Unlock()
	s.path = fs.PathJoin(store.cfg.Dir, fmt.Sprint(outgoing, from))
	if err := fs.RemoveAll(s.path); err != nil {
		return nil, err
	}
	store.checkpoints.mu.Lock()
	defer store.checkpoints.mu.Unlock()
	index, term, err := store.ledger.Snapshot(s.path)
	if err != nil {
		return nil, err
	}
	s.head = chunk{fetchRequest: fetchRequest{Session: s.id, File: wholeSnapshot}, Index: index, Term: term}
	names, err := fs.List(s.path)
	if err != nil {
		return nil, err
	}
	slices.Sort(names)
	for _, name := range names {
		info, err := fs.Stat(fs.PathJoin(s.path, name))
		if err != nil {
			return nil, err
		}
		s.head.Files = append(s.head.Files, snapshotFile{Name: name, Bytes: info.Size()})
	}
	v.mu.Lock()
	v.sessions[from] = s
	v.mu.Unlock()
	store.logger.Info("serving a snapshot", "member", from, "entry", index, "bytes", totalBytes(s.head.Files))
	return s, nil
}

// expire drops snapshots that nobody fetches any more, and reports whether
// others are left.
func (v *server) expire(now time.Time) bool {
	v.mu.Lock()
	var old []uint64
	for id, s := range v.sessions {
		if now.Sub(s.askedAt) >= serveIdle {
			old = append(old, id)
		}
	}
	left := len(v.sessions) > len(old)
	v.mu.Unlock()
	for _, id := range old {
		v.drop(id)
	}
	return left
}

func (v *server) drop(member uint64) {
	v.mu.Lock()
	s := v.sessions[member]
	delete(v.sessions, member)
	v.mu.Unlock()
	if s != nil {
		if err := v.s.cfg.FS.RemoveAll(s.path); err != nil {
			v.s.logger.Warn("a snapshot that was sent can't be removed", "path", s.path, "error", err)
		}
	}
}
