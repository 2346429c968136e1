// Package respapi implements the Redis protocol (RESP2 and RESP3), so that redis-cli and Redis client
// libraries work unmodified. docs/reference/resp.md lists the supported commands and the differences
// from Redis 7.0.15.
//
// A burst is a sequence of pipelined commands from one connection that are executed together, in three
// steps:
//
//  1. Plan: translate each command to operations and a pending reply.
//  2. Execute: submit all operations to the pool at once. Read-only bursts bypass the pool's queue.
//  3. Render: encode the replies from the results.
//
// A connection is not read while its burst is in flight or its replies cannot be sent. This keeps
// commands in order, and applies backpressure to a client that does not read its replies.
//
// A barrier command, such as SCAN or WATCH, calls the store directly and may block. It runs by itself,
// after the preceding burst has completed. Only consecutive listings of small keys run together
// (smallkey.go).
//
// On Linux, one event loop serves all connections (loop_linux.go). On other systems, or with
// Config.Portable or Config.TLS, each connection has a goroutine (portable.go). Both drive a session,
// which turns input into replies without doing network I/O (step.go).
//
// Commands never see the session. Each kind of command gets a context with only what it needs:
//
//   - A data command, such as INCR, is planned with a planner and rendered with a renderer.
//   - A listing, such as HGETALL, runs with a lister.
//   - A command that uses the client's state or the node's settings is planned with the dispatcher,
//     like SELECT and EXEC, or runs with a barrierContext, like WATCH and INFO.
//
// The first two kinds need no connection, so scripts run them too; see callHost.
package respapi

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/time/rate"

	"github.com/quipudb/quipu/internal/api/respapi/cursor"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/limit/budget"
	"github.com/quipudb/quipu/internal/network/backlog"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
)

// Backend executes the server's operations. It is implemented by *pool.Pool and *pool.Router, which
// document the methods.
type Backend interface {
	Submit(s *pool.Submission)
	SubmitAll(ss []*pool.Submission)
	AtomicLimits() pool.AtomicLimits
	store.Reader
	Stale() (store.Reader, time.Duration)
	WhenCurrent(timeout time.Duration, done func(error))
}

// Config configures a Server. Only Backend is required.
type Config struct {
	Backend Backend
	// Auth authenticates connections. If it is nil, every client is an administrator.
	Auth *auth.Guard
	// ClusterID identifies the node's cluster. A connection that names another cluster is rejected; see package proxyline.
	ClusterID string
	// Portable selects a goroutine per connection instead of the Linux event loop.
	Portable bool
	// TLS, if not nil, is required of every connection, and implies Portable. HandshakeTimeout limits
	// the handshake.
	TLS              *tls.Config
	HandshakeTimeout time.Duration
	// Cursors holds the cursors of SCAN and SSCAN. If it is nil, only this server's cursors are valid.
	Cursors *cursor.Table
	// AllowFlush reports whether FLUSHDB and FLUSHALL are enabled. If it is nil, they are not.
	AllowFlush func() bool
	// LedgerVersion returns the lowest ledger version of the store. If it is nil, the store has the latest version.
	LedgerVersion func() uint64
	// ReadOnly makes writes fail with TRYAGAIN.
	ReadOnly bool
	// UnsafeDatabase, if set, returns an error while writes must fail with BUSY. It must not block.
	UnsafeDatabase func() error
	// Degraded, if set, reports whether the node is degraded, which makes PING fail. It must not block.
	Degraded func() bool
	// Observe, if set, receives the time from parsing a burst until its results are available, for each
	// burst that has operations. It must be safe for concurrent use and must not block.
	Observe func(hasWrite bool, d time.Duration)
	// Limits, if not nil, holds the per-tenant limits. The server enforces the rate limit.
	Limits *limit.Tenants
	// Memory bounds the memory of connections. If it is nil, the server has a default budget of its own.
	Memory *budget.Budget
	// MaxConnections limits the number of open connections. At the limit, a new connection evicts another.
	MaxConnections int
	// Deadline limits how long a command waits for the backend. A write without an ID may get less; see replyTimer.
	Deadline time.Duration
	// ReplyTimeout is the time within which a pipeline that has a write without an ID is answered. Only tests set it.
	ReplyTimeout time.Duration
	// DrainTimeout limits how long a connection that is being closed keeps reading, because some clients never pause.
	// Only tests set it.
	DrainTimeout time.Duration
	// WriteTimeout is how long sending replies may block before the connection is closed.
	WriteTimeout time.Duration
	Now          func() time.Time
	Node         string // reported by INFO
	Version      string // reported by INFO
	Logger       *slog.Logger
}

// Server serves the Redis protocol. It is safe for concurrent use.
type Server struct {
	cfg         Config
	localReader store.Reader // reads this node's state, which may be stale
	atomic      pool.AtomicLimits
	burstBytes  int // like limit.BurstBytes, for the size of the backend's batches
	commands    commandTable
	stats       atomicStats
	accounts    *budget.Group
	started     time.Time
	lifetime    context.Context // canceled when Shutdown stops waiting for requests
	cancel      context.CancelFunc

	otherClusterLog rate.Sometimes
	disconnectAt    atomic.Pointer[time.Time] // see ExpectDisconnect

	mu       sync.Mutex // guards the fields below
	listener net.Listener
	conns    map[*portableConn]struct{} // connections not served by the event loop
	numOpen  int                        // number of open connections of both kinds
	loop     *eventLoop                 // nil in portable mode
	stopping bool
	wg       sync.WaitGroup
	lastID   int64
}

// New returns a Server. Call Serve to start it.
func New(cfg Config) (*Server, error) {
	if cfg.Backend == nil {
		return nil, errors.New("respapi: Config.Backend is required")
	}
	if cfg.Auth == nil {
		cfg.Auth = auth.NewGuard(auth.Config{})
	}
	if cfg.Memory == nil {
		cfg.Memory = budget.New(budget.Config{})
	}
	if cfg.Cursors == nil {
		cfg.Cursors = cursor.NewTable(cfg.Node, nil)
	}
	if cfg.LedgerVersion == nil {
		cfg.LedgerVersion = func() uint64 { return store.LatestVersion }
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	cfg.MaxConnections = cmp.Or(cfg.MaxConnections, limit.OpenConnections())
	cfg.Deadline = cmp.Or(max(cfg.Deadline, 0), limit.Deadline)
	cfg.ReplyTimeout = cmp.Or(cfg.ReplyTimeout, defaultReplyTimeout)
	cfg.DrainTimeout = cmp.Or(cfg.DrainTimeout, defaultDrainTimeout)
	cfg.WriteTimeout = cmp.Or(cfg.WriteTimeout, 30*time.Second)
	cfg.HandshakeTimeout = cmp.Or(cfg.HandshakeTimeout, 10*time.Second)
	localReader, _ := cfg.Backend.Stale()
	s := &Server{
		cfg:             cfg,
		localReader:     localReader,
		commands:        newCommandTable(),
		conns:           make(map[*portableConn]struct{}),
		accounts:        cfg.Memory.NewGroup(cfg.MaxConnections),
		atomic:          cfg.Backend.AtomicLimits(),
		burstBytes:      limit.BurstBytes,
		started:         time.Now(),
		otherClusterLog: rate.Sometimes{Interval: time.Minute},
	}
	s.lifetime, s.cancel = context.WithCancel(context.Background())
	if s.atomic.Sharded {
		// Every burst must fit in one batch. Otherwise the router could split it in the middle of a command.
		s.burstBytes = s.atomic.Bytes / limit.BurstsPerBatch
	}
	return s, nil
}

// Stats holds server statistics. All fields except Connections are cumulative.
type Stats struct {
	Connections        int    // currently open
	Accepted, Rejected uint64 // connections accepted, and rejected because none could be evicted
	Commands, Errors   uint64 // completed commands other than PING, and error replies
	BytesIn, BytesOut  uint64
}

type atomicStats struct {
	accepted, rejected, commands, errors, bytesIn, bytesOut atomic.Uint64
}

// Stats returns the current statistics.
func (s *Server) Stats() Stats {
	s.mu.Lock()
	n := s.numOpen
	s.mu.Unlock()
	return Stats{
		Connections: n,
		Accepted:    s.stats.accepted.Load(),
		Rejected:    s.stats.rejected.Load(),
		Commands:    s.stats.commands.Load(),
		Errors:      s.stats.errors.Load(),
		BytesIn:     s.stats.bytesIn.Load(),
		BytesOut:    s.stats.bytesOut.Load(),
	}
}

func (s *Server) port() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.listener == nil {
		return ""
	}
	_, port, _ := net.SplitHostPort(s.listener.Addr().String())
	return port
}

// now implements environment.
func (s *Server) now() time.Time { return s.cfg.Now() }

// mayLimitNames implements environment.
func (s *Server) mayLimitNames(tenant string) bool { return s.cfg.Limits.MaxNamesOf(tenant) > 0 }

// reader returns the reader for stale or for linearizable reads.
func (s *Server) reader(stale bool) store.Reader {
	if stale {
		return s.localReader
	}
	return s.cfg.Backend
}

// Serve accepts connections on l. It returns nil after Shutdown.
func (s *Server) Serve(l net.Listener) error {
	s.mu.Lock()
	s.listener = l
	stopping := s.stopping
	s.mu.Unlock()
	if stopping {
		l.Close()
		return nil
	}
	if err := s.startLoop(); err != nil {
		return err
	}
	l = &backlog.Listener{Listener: l}
	warned := false // warn only once for consecutive failures
	for {
		nc, err := l.Accept()
		if err != nil {
			s.mu.Lock()
			stopping := s.stopping
			s.mu.Unlock()
			if stopping {
				return nil
			}
			if !isResourceExhausted(err) {
				return err
			}
			if !warned {
				s.cfg.Logger.Warn("cannot accept connections; retrying", "error", err)
			}
			warned = true
			time.Sleep(acceptRetryDelay)
			continue
		}
		warned = false
		s.accept(nc)
	}
}

const acceptRetryDelay = 100 * time.Millisecond

// isResourceExhausted reports whether Accept failed for lack of file descriptors or memory. Such an
// error goes away when other connections close.
func isResourceExhausted(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) ||
		errors.Is(err, syscall.ENOBUFS) || errors.Is(err, syscall.ENOMEM)
}

// halfCloseTimeout limits how long the server reads and discards input before it closes a connection.
// A closed socket answers input with a TCP reset. If that makes a write fail, ioredis and Lettuce drop the replies
// that they have received but not yet read, and resend those commands.
const halfCloseTimeout = time.Second

// startLoop starts the event loop, unless it is disabled or unsupported on this system.
func (s *Server) startLoop() error {
	if s.cfg.Portable || s.cfg.TLS != nil {
		return nil
	}
	l, err := newEventLoop(s)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.loop = l
	s.wg.Go(l.run)
	if s.stopping {
		l.shutdown(false /* kill */)
	}
	return nil
}

// connClosed records that a connection has closed and has no work in flight.
func (s *Server) connClosed(account *budget.Account) {
	account.Close()
	s.mu.Lock()
	s.numOpen--
	s.mu.Unlock()
}

// accept starts serving a connection. If it has to wait for memory or a slot, further connections wait in
// the kernel's accept queue.
func (s *Server) accept(nc net.Conn) {
	closer := make(chan func(), 1) // how to evict the connection is known only after it has been adopted
	account, err := s.accounts.Open(s.connBytes(), func() { (<-closer)() })
	if err != nil {
		s.stats.rejected.Add(1)
		if s.cfg.TLS == nil { // with TLS, a reply would need a handshake
			sendRejection(nc, "ERR max number of clients reached")
		}
		nc.Close()
		return
	}
	closeConn := func() { nc.Close() }
	defer func() { closer <- closeConn }()

	s.mu.Lock()
	if s.stopping {
		s.mu.Unlock()
		account.Close()
		nc.Close()
		return
	}
	s.lastID++
	s.numOpen++
	id, loop := s.lastID, s.loop
	s.mu.Unlock()
	s.stats.accepted.Add(1)
	if loop != nil {
		if evict := loop.adopt(nc, id, account); evict != nil {
			closeConn = evict
			return
		}
	}
	c := newPortableConn(s, nc, id, account)
	s.mu.Lock()
	s.conns[c] = struct{}{}
	s.wg.Add(1)
	if s.stopping {
		c.drain()
	}
	s.mu.Unlock()
	go func() {
		defer s.wg.Done()
		c.serve()
	}()
}

// sendRejection tries to tell a client why its connection is about to be closed.
func sendRejection(nc net.Conn, errText string) {
	if err := nc.SetWriteDeadline(time.Now().Add(time.Second)); err != nil {
		return
	}
	_, _ = io.WriteString(nc, "-"+errText+"\r\n") // the client may have gone
}

// ExpectDisconnect announces a call of Disconnect at the given time, or withdraws the announcement if that is zero.
// Writes without an ID then get their replies by that time, even if the backend hangs.
func (s *Server) ExpectDisconnect(at time.Time) { s.disconnectAt.Store(&at) }

// disconnectTime returns when a connection that was opened at the given time is expected to be closed, or zero.
func (s *Server) disconnectTime(opened time.Time) time.Time {
	if at := s.disconnectAt.Load(); at != nil && opened.Before(*at) {
		return *at
	}
	return time.Time{}
}

// Disconnect closes the connections that are open now, and keeps accepting new ones. As in Shutdown, each
// connection first replies to its current pipeline. After grace, it is closed even if the backend
// has not responded. Disconnect does not block.
func (s *Server) Disconnect(grace time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.drain()
		time.AfterFunc(grace, func() { c.nc.Close() })
	}
	if s.loop != nil {
		s.loop.disconnect(grace)
	}
}

// Shutdown stops accepting, and waits until every connection has replied to its current pipeline. If ctx is done
// first, it cancels their reads, closes them, and returns the context's error.
func (s *Server) Shutdown(ctx context.Context) error {
	s.mu.Lock()
	s.stopping = true
	if s.listener != nil {
		s.listener.Close()
	}
	for c := range s.conns {
		c.drain()
	}
	loop := s.loop
	s.mu.Unlock()
	if loop != nil {
		loop.shutdown(false /* kill */)
	}
	done := make(chan struct{})
	go func() {
		s.wg.Wait()
		close(done)
	}()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		s.cancel()
		s.mu.Lock()
		for c := range s.conns {
			c.nc.Close()
		}
		s.mu.Unlock()
		if loop != nil {
			loop.shutdown(true /* kill */)
		}
		<-done
		return ctx.Err()
	}
}
