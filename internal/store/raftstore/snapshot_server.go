package raftstore

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/background"
)

// server sends snapshots to members that ask.
type server struct {
	env
	replica        *replica
	router         *router
	checkpointLock sync.Locker // checkpointer.mu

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

func (v *server) start() {
	v.requests, v.sessions = make(map[uint64]fetchRequest), make(map[uint64]*session)
	v.last = uint64(v.cfg.Now().UnixNano()) // a session of a former life is told from one of this
	v.task = v.cfg.Background.Start("serve snapshots", background.Never, v.step)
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
	now := v.cfg.Now()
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
			v.logger.Error("a snapshot can't be served", "member", id, "error", err)
			answer, data = &chunk{fetchRequest: requests[id], Gone: true}, nil
		}
		v.cfg.Transport.Send(id, kindChunk, answer.encode(data))
	}
	v.router.flush()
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
		last := v.replica.checkpointIndex()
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
	fs, file := v.cfg.FS, s.head.Files[r.File]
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
	fs := v.cfg.FS
	v.mu.Lock()
	v.last++
	s := &session{id: v.last, askedAt: now}
	v.mu.Unlock()
	s.path = fs.PathJoin(v.cfg.Dir, fmt.Sprint(outgoing, from))
	if err := fs.RemoveAll(s.path); err != nil {
		return nil, err
	}
	v.checkpointLock.Lock()
	defer v.checkpointLock.Unlock()
	index, term, err := v.replica.ledger.Snapshot(s.path)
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
	v.logger.Info("serving a snapshot", "member", from, "entry", index, "bytes", totalBytes(s.head.Files))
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
		if err := v.cfg.FS.RemoveAll(s.path); err != nil {
			v.logger.Warn("a snapshot that was sent can't be removed", "path", s.path, "error", err)
		}
	}
}
