package transport

import (
	"sync"
	"sync/atomic"
	"time"
)

// maxSilence is how long a server may answer nothing before a canceled call counts against it.
const maxSilence = 100 * time.Millisecond

// rotation selects the server at which calls start.
//
// A position is an index into servers, modulo its length. The current position only grows, so a
// late failure at an earlier position cannot change it.
type rotation struct {
	servers []*server
	current atomic.Uint64
}

func (r *rotation) at(position uint64) *server {
	return r.servers[position%uint64(len(r.servers))]
}

// leave moves to the next position, if the given one is current.
func (r *rotation) leave(position uint64) {
	if r.current.CompareAndSwap(position, position+1) {
		r.at(position + 1).resetSilence()
	}
}

// server is one address of the cluster.
//
// Its silence is the time since its last response during which requests were outstanding. That
// excludes idle time, and adds up the waits of callers who each give up early.
type server struct {
	url string

	mu          sync.Mutex
	outstanding int
	silence     time.Duration // as of updated
	updated     time.Time
}

func (s *server) addOutstanding(delta int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.update()
	s.outstanding += delta
}

func (s *server) resetSilence() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.update()
	s.silence = 0
}

func (s *server) isSilent() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.update()
	return s.silence >= maxSilence
}

// update brings s.silence up to date. The caller must hold s.mu.
func (s *server) update() {
	now := time.Now()
	if s.outstanding > 0 {
		s.silence += now.Sub(s.updated)
	}
	s.updated = now
}
