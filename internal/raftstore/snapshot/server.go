package snapshot

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/raftstore/cluster"
	"github.com/quipudb/quipu/internal/raftstore/replica"
)

// Server serves snapshots to other members. protocol.go describes the protocol.
type Server struct {
	replica.Env
	replica          *replica.Replica
	router           *cluster.Router
	reportCorruption func(error) bool

	task background.Task

	mu            sync.Mutex
	requests      map[uint64]fetchRequest // each member's latest unprocessed request
	sessions      map[uint64]*session     // by member
	lastSessionID uint64
}

// session is a snapshot that is being transferred to one member.
type session struct {
	id       uint64
	path     string
	manifest chunkHeader
	lastUsed time.Time
	started  bool // the member has requested file data
}

// NewServer returns a server that passes the result of each failed read and each verification to
// reportCorruption.
func NewServer(e replica.Env, r *replica.Replica, router *cluster.Router, reportCorruption func(error) bool) *Server {
	return &Server{Env: e, replica: r, router: router, reportCorruption: reportCorruption}
}

// Start starts the task. Call it before HandleRequest.
func (srv *Server) Start() {
	srv.requests, srv.sessions = make(map[uint64]fetchRequest), make(map[uint64]*session)
	srv.lastSessionID = uint64(srv.Config.Now().UnixNano()) // avoids the session IDs of earlier incarnations
	srv.task = srv.Config.Background.Start("serve snapshots", background.Never, srv.step)
}

// HandleRequest passes an encoded fetchRequest to the task.
func (srv *Server) HandleRequest(from uint64, payload []byte) {
	var r fetchRequest
	if json.Unmarshal(payload, &r) != nil {
		return
	}
	srv.mu.Lock()
	srv.requests[from] = r
	srv.mu.Unlock()
	srv.task.Wake()
}

// minIndex returns the lowest index of any snapshot being served, or index if that is lower.
func (srv *Server) minIndex(index uint64) uint64 {
	srv.mu.Lock()
	defer srv.mu.Unlock()
	for _, s := range srv.sessions {
		index = min(index, s.manifest.Index)
	}
	return index
}

// step responds to the pending requests, in a deterministic order, and expires idle sessions.
func (srv *Server) step() time.Duration {
	now := srv.Config.Now()
	srv.mu.Lock()
	requests := srv.requests
	srv.requests = make(map[uint64]fetchRequest)
	srv.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(requests)) {
		if requests[id].Rejected {
			srv.recheck(id)
			continue
		}
		header, data, err := srv.respond(id, requests[id], now)
		if err != nil {
			srv.reportCorruption(err)
			srv.recheck(id)
			srv.Logger.Error("cannot serve snapshot", "member", id, "error", err)
			header, data = &chunkHeader{fetchRequest: requests[id], SessionLost: true}, nil
		}
		srv.Config.Transport.Send(id, cluster.KindChunk, header.encode(data))
	}
	srv.router.Flush()
	if srv.expire(now) {
		return sessionIdleTimeout
	}
	return background.Never
}

// recheck ends a failed session, after finding out whether this node's files are to blame. The other
// member's disk may have corrupted them instead.
func (srv *Server) recheck(member uint64) {
	srv.mu.Lock()
	s := srv.sessions[member]
	srv.mu.Unlock()
	if s != nil {
		srv.reportCorruption(replica.VerifySnapshot(srv.Config.FS, s.path, s.manifest.Index))
		srv.drop(member)
	}
}

// respond returns the header and file data for a request.
func (srv *Server) respond(from uint64, r fetchRequest, now time.Time) (*chunkHeader, []byte, error) {
	srv.mu.Lock()
	s := srv.sessions[from]
	srv.mu.Unlock()
	if r.Session == 0 {
		last := srv.replica.CheckpointIndex()
		if s != nil && !s.started && s.manifest.Index == last {
			// This is a retry. Keep the session, because the first response may still arrive.
			return &s.manifest, nil, nil
		}
		s, err := srv.newSession(from, now)
		if err != nil {
			return nil, nil, err
		}
		return &s.manifest, nil, nil
	}
	if s == nil || s.id != r.Session || r.File < 0 || r.File >= len(s.manifest.Files) {
		return &chunkHeader{fetchRequest: r, SessionLost: true}, nil, nil
	}
	s.lastUsed, s.started = now, true
	fs, file := srv.Config.FS, s.manifest.Files[r.File]
	f, err := fs.Open(fs.PathJoin(s.path, file.Name))
	if err != nil {
		return nil, nil, err
	}
	defer f.Close()
	data := make([]byte, min(max(file.Bytes-r.Offset, 0), chunkBytes))
	if _, err := f.ReadAt(data, r.Offset); err != nil && (len(data) > 0 || !errors.Is(err, io.EOF)) {
		return nil, nil, fmt.Errorf("read %s at %d: %w", file.Name, r.Offset, err)
	}
	return &chunkHeader{fetchRequest: r, Index: s.manifest.Index, Term: s.manifest.Term}, data, nil
}

// newSession creates a snapshot for a member, replacing the member's previous session.
func (srv *Server) newSession(from uint64, now time.Time) (*session, error) {
	srv.drop(from)
	fs := srv.Config.FS
	srv.mu.Lock()
	srv.lastSessionID++
	s := &session{id: srv.lastSessionID, lastUsed: now}
	srv.mu.Unlock()
	s.path = fs.PathJoin(srv.Config.Dir, fmt.Sprint(replica.OutgoingPrefix, from))
	if err := fs.RemoveAll(s.path); err != nil {
		return nil, err
	}
	ref := srv.replica.AcquireCheckpoint()
	defer ref.Release()
	index, term, err := ref.Ledger.Snapshot(s.path)
	if err != nil {
		return nil, err
	}
	s.manifest = chunkHeader{fetchRequest: fetchRequest{Session: s.id, File: manifestFile}, Index: index, Term: term}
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
		s.manifest.Files = append(s.manifest.Files, snapshotFile{Name: name, Bytes: info.Size()})
	}
	srv.mu.Lock()
	srv.sessions[from] = s
	srv.mu.Unlock()
	srv.Logger.Info("serving snapshot", "member", from, "index", index, "bytes", totalBytes(s.manifest.Files))
	return s, nil
}

// expire drops idle sessions and reports whether any sessions remain.
func (srv *Server) expire(now time.Time) bool {
	srv.mu.Lock()
	var expired []uint64
	for id, s := range srv.sessions {
		if now.Sub(s.lastUsed) >= sessionIdleTimeout {
			expired = append(expired, id)
		}
	}
	remaining := len(srv.sessions) > len(expired)
	srv.mu.Unlock()
	for _, id := range expired {
		srv.drop(id)
	}
	return remaining
}

func (srv *Server) drop(member uint64) {
	srv.mu.Lock()
	s := srv.sessions[member]
	delete(srv.sessions, member)
	srv.mu.Unlock()
	if s != nil {
		if err := srv.Config.FS.RemoveAll(s.path); err != nil {
			srv.Logger.Warn("cannot remove served snapshot", "path", s.path, "error", err)
		}
	}
}
