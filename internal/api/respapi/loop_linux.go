package respapi

import (
	"errors"
	"fmt"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/quipudb/quipu/internal/limit/budget"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/reuse"
	"github.com/quipudb/quipu/internal/store"
)

// eventLoop serves all connections on one thread. In each iteration, it reads the ready connections,
// submits all their bursts to the pool in one call, and writes the replies. The pool usually commits
// on the calling thread. Compared with a goroutine per connection, this saves a wakeup and a thread
// switch per burst. If the commit blocks, for example on a hung disk, a new goroutine takes the loop over.
//
// A connection has at most one burst in flight. When the pool or a background goroutine completes work
// for a connection, it appends the connection to completed, and signals an eventfd if the loop is
// sleeping. As an optimization, the goroutine that completes the last in-flight burst writes the reply
// itself instead of waking the loop (see runInline). This saves a wakeup when there is a single
// client.
//
// A linearizable read that cannot be served at once waits for a catch-up request, which completes
// when the local store has applied every write acknowledged so far. A half-closed connection is being
// closed gracefully; see halfCloseTimeout.
//
// Sockets are registered with epoll once, edge-triggered for both reading and writing.
// loopConn.readable and loopConn.blockedSince record their readiness between events.
type eventLoop struct {
	server  *Server
	epollFD int
	wakeFD  int
	// watchdog guards the calls of the backend. The goroutine that takes over inherits the locked runMu.
	watchdog watchdog

	// runMu guards the following fields and all connections. The loop's goroutine holds it except
	// during epoll_wait. The lock order is runMu, then mu, so holders of mu may only use TryLock.
	runMu         sync.Mutex
	conns         map[int32]*loopConn // by file descriptor
	pendingWrites []*pool.Submission  // bursts to submit in this iteration
	// pendingReads holds the connections that need a catch-up request in this iteration, by their timeout.
	pendingReads  map[time.Duration][]*loopConn
	completedBuf  []*loopConn // swapped with completed to avoid allocation
	yielded       []*loopConn // connections to resume in the next iteration
	quantum       loopQuantum
	stopping      bool           // stopRequested has been handled
	killed        bool           // killRequested has been handled
	numClosedBusy int            // number of closed connections that still have work in flight
	numBlocked    int            // number of connections that are blocked on a write or half-closed
	numHalfClosed int            // number of half-closed connections
	timeout       int            // of the current epoll_wait
	nextTrim      time.Time      // when to call trimConns; zero if no connection needs it
	discardBuf    [64 << 10]byte // receives the input of half-closed connections

	inFlight atomic.Int32 // number of bursts submitted to the pool and not yet completed

	// mu guards the following fields, which form the inbox that other goroutines write to.
	mu            sync.Mutex
	incoming      []*loopConn // newly accepted connections
	completed     []*loopConn // connections whose in-flight work has completed
	evicted       []*loopConn // connections to close at once
	draining      []*loopConn // connections to close after they have replied to their current pipeline
	paused        []*loopConn // connections whose input may have paused for drainGap
	sleeping      bool        // the loop is in, or about to enter, a blocking epoll_wait
	stopRequested bool
	killRequested bool
	exited        bool

	// open holds the connections whose descriptor is open. It is guarded by mu.
	open map[*loopConn]bool
}

// loopConn is a connection served by the event loop. While busy is set, its session and results belong
// to the work in flight.
type loopConn struct {
	*session
	loop       *eventLoop
	fd         int
	readable   bool // epoll reported input that has not been fully read
	hangup     bool // the client closed its side, or the connection failed
	eof        bool // no more input will be read
	closed     bool // fd is closed; work may still be in flight
	halfClosed bool // the write side is shut down; see halfCloseTimeout
	busy       bool // a burst or barrier command is in flight
	yielded    bool // the connection is in loop.yielded

	awaitingMemory bool  // the connection is busy waiting for a reservation
	memoryErr      error // result of that reservation

	awaitingCatchUp bool  // a read burst is waiting for the local store to catch up with the cluster
	catchUpErr      error // result of the last catch-up request

	inBarrier bool // the work in flight is a barrier command

	written      int       // bytes of out already sent
	blockedSince time.Time // when a write blocked or the connection was half-closed; zero otherwise
}

const (
	maxEpollEvents = 512
	// halfClosePollMs and blockedPollMs are the epoll timeouts while any connection is half-closed or is
	// blocked on a write.
	halfClosePollMs = 20
	blockedPollMs   = 1000
	// maxBurstsPerTurn is the number of bursts after which a connection yields to the others. It
	// matters only for reads, because a burst with a write always ends the connection's turn.
	maxBurstsPerTurn = 2
)

func newEventLoop(s *Server) (*eventLoop, error) {
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create epoll instance: %w", err)
	}
	wake, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		unix.Close(epoll)
		return nil, fmt.Errorf("create eventfd: %w", err)
	}
	l := &eventLoop{
		server:  s,
		epollFD: epoll,
		wakeFD:  wake,
		conns:   make(map[int32]*loopConn),
		open:    make(map[*loopConn]bool),

		pendingReads: make(map[time.Duration][]*loopConn),
	}
	l.watchdog.takeOver = func() { s.wg.Go(l.runLocked) }
	ev := unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(wake)}
	if err := unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, wake, &ev); err != nil {
		l.closeFDs()
		return nil, fmt.Errorf("register eventfd with epoll: %w", err)
	}
	return l, nil
}

func (l *eventLoop) closeFDs() {
	unix.Close(l.epollFD)
	unix.Close(l.wakeFD)
}

// adopt moves a connection from the net package to the loop by duplicating its file descriptor and
// closing nc. It returns a function that evicts the connection. If adoption is not possible, it returns
// nil and leaves nc open.
func (l *eventLoop) adopt(nc net.Conn, id int64, account *budget.Account) (evict func()) {
	sc, ok := nc.(syscall.Conn)
	if !ok {
		return nil
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return nil
	}
	fd := -1
	if cerr := raw.Control(func(netFD uintptr) {
		fd, err = unix.FcntlInt(netFD, unix.F_DUPFD_CLOEXEC, 0)
	}); cerr != nil || err != nil {
		return nil
	}
	c := &loopConn{loop: l, fd: fd}
	c.session = newSession(l.server, id, nc.RemoteAddr().String(), account)
	c.burst.sub.Done = c.onSubmissionDone
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1) // affects only latency
	nc.Close()
	l.mu.Lock()
	if l.exited || l.stopRequested {
		l.mu.Unlock()
		unix.Close(fd)
		l.server.connClosed(account)
		return func() {}
	}
	l.incoming = append(l.incoming, c)
	l.open[c] = true
	l.wakeAndUnlock()
	return c.evict
}

// evict asks the loop to close the connection. It may be called from any goroutine.
func (c *loopConn) evict() {
	l := c.loop
	l.mu.Lock()
	l.evicted = append(l.evicted, c)
	l.wakeAndUnlock() // a loop that has exited is not sleeping
}

// disconnect implements Server.Disconnect for the loop's connections.
func (l *eventLoop) disconnect(grace time.Duration) {
	l.mu.Lock()
	for c := range l.open {
		l.draining = append(l.draining, c)
		time.AfterFunc(grace, c.evict)
	}
	l.wakeAndUnlock()
}

// wakeAndUnlock wakes the loop if it is sleeping, and releases l.mu, which the caller must hold.
func (l *eventLoop) wakeAndUnlock() {
	defer l.mu.Unlock() // after the write, or the loop could exit and close wakeFD first
	if l.sleeping {
		l.sleeping = false
		one := [8]byte{1}
		if _, err := unix.Write(l.wakeFD, one[:]); err != nil {
			l.server.cfg.Logger.Error("cannot wake the event loop", "error", err)
		}
	}
}

// shutdown asks the loop to exit once every connection has replied to its current pipeline. If
// kill is true, connections are closed without waiting.
func (l *eventLoop) shutdown(kill bool) {
	l.mu.Lock()
	if l.exited {
		l.mu.Unlock()
		return
	}
	l.stopRequested = true
	l.killRequested = l.killRequested || kill
	l.wakeAndUnlock()
}

// onSubmissionDone is called by the pool when the connection's burst completes.
func (c *loopConn) onSubmissionDone(*pool.Submission) {
	lastInFlight := c.loop.inFlight.Add(-1) == 0
	c.complete(lastInFlight)
}

// complete returns the connection to the loop. It may be called from any goroutine. If this was the
// last in-flight burst and the loop is sleeping, the caller serves the connection itself.
func (c *loopConn) complete(lastInFlight bool) {
	l := c.loop
	l.mu.Lock()
	l.completed = append(l.completed, c)
	if lastInFlight && l.sleeping && l.runMu.TryLock() {
		l.mu.Unlock()
		l.runInline()
		l.runMu.Unlock()
		return
	}
	l.wakeAndUnlock()
}

// runInline processes the inbox once on behalf of the sleeping loop. The caller must hold runMu. If
// work remains, it wakes the loop instead of continuing: the calling goroutine belongs to the store,
// so it must not call the store, and a busy client must not monopolize it.
func (l *eventLoop) runInline() {
	l.drainInbox()
	timeout := l.prepareWait()
	sooner := timeout != noTimeout && (l.timeout == noTimeout || timeout < l.timeout)
	if sooner || l.stopping {
		l.mu.Lock()
		l.sleeping = true // the loop is still in epoll_wait with its old timeout
		l.wakeAndUnlock()
	}
}

// run runs the loop until shutdown completes, or until another goroutine takes it over.
func (l *eventLoop) run() {
	l.runMu.Lock()
	l.runLocked()
}

// runLocked is run for a goroutine that holds runMu.
func (l *eventLoop) runLocked() {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var events [maxEpollEvents]unix.EpollEvent
	for {
		timeout := l.prepareWait()
		l.timeout = timeout
		l.runMu.Unlock()
		n, err := unix.EpollWait(l.epollFD, events[:], timeout)
		l.runMu.Lock()
		l.markAwake()
		if err != nil && !errors.Is(err, unix.EINTR) {
			l.server.cfg.Logger.Error("epoll_wait failed", "error", err)
		}
		l.quantum.reset()
		l.resumeYielded() // first, so that new input cannot take the quantum of the connections that waited
		for i := range max(n, 0) {
			l.handleEvent(&events[i])
		}
		if !l.submit() {
			return
		}
		l.drainInbox()   // the bursts just submitted have usually completed by now
		if !l.submit() { // resumed connections may have planned more bursts
			return
		}
		if l.numBlocked > 0 {
			l.checkBlocked()
		}
		if !l.nextTrim.IsZero() && time.Now().After(l.nextTrim) {
			l.trimConns()
		}
		if l.stopping && len(l.conns)+l.numClosedBusy == 0 && l.tryExit() {
			l.runMu.Unlock()
			return
		}
	}
}

// markAwake records that other goroutines do not need to signal the eventfd.
func (l *eventLoop) markAwake() {
	l.mu.Lock()
	l.sleeping = false
	l.mu.Unlock()
}

// tryExit releases the loop's resources if no connection is in the inbox, and reports whether it did.
func (l *eventLoop) tryExit() bool {
	l.mu.Lock()
	if len(l.incoming)+len(l.completed) > 0 {
		l.mu.Unlock()
		return false
	}
	l.exited = true
	l.mu.Unlock()
	l.closeFDs()
	return true
}

// prepareWait returns the epoll timeout in milliseconds, which is zero if work is pending. Otherwise
// it also marks the loop as sleeping.
func (l *eventLoop) prepareWait() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	hasWork := len(l.incoming)+len(l.completed)+len(l.evicted)+len(l.draining)+len(l.paused)+len(l.yielded)+
		len(l.pendingWrites)+len(l.pendingReads) > 0
	if hasWork || (l.stopRequested && !l.stopping) || (l.killRequested && !l.killed) {
		return 0
	}
	l.sleeping = true
	switch {
	case l.numHalfClosed > 0:
		return halfClosePollMs
	case !l.nextTrim.IsZero():
		return int(trimInterval.Milliseconds())
	case l.numBlocked > 0:
		return blockedPollMs
	default:
		return noTimeout
	}
}

// noTimeout makes epoll_wait block until an event arrives.
const noTimeout = -1

// handleEvent processes one epoll event. The event may belong to a closed connection whose descriptor
// has been reused, which only causes an unnecessary read.
func (l *eventLoop) handleEvent(ev *unix.EpollEvent) {
	if ev.Fd == int32(l.wakeFD) {
		var b [8]byte
		_, _ = unix.Read(l.wakeFD, b[:]) // if the counter stays set, epoll reports it again
		return
	}
	c := l.conns[ev.Fd]
	if c == nil {
		return
	}
	if c.halfClosed {
		c.discardInput()
		return
	}
	if ev.Events&unix.EPOLLERR != 0 {
		c.close() // the peer has reset the connection, and may have resent the unread commands elsewhere
		return
	}
	if ev.Events&(unix.EPOLLIN|unix.EPOLLRDHUP|unix.EPOLLHUP) != 0 {
		c.readable = true
		c.hangup = c.hangup || ev.Events&(unix.EPOLLRDHUP|unix.EPOLLHUP) != 0
	}
	if ev.Events&(unix.EPOLLOUT|unix.EPOLLHUP) != 0 && !c.blockedSince.IsZero() {
		c.unblock()
	}
	c.step()
}

// resumeYielded gives another turn to the connections that yielded. A connection that uses part of the quantum
// and yields again moves behind those that got none, or it could take the quantum in every iteration.
func (l *eventLoop) resumeYielded() {
	yielded := l.yielded
	l.yielded = nil
	served := yielded[:0]
	for _, c := range yielded {
		c.yielded = false
		used := l.quantum.bytes
		if c.halfClosed && !c.closed {
			c.discardInput()
		} else {
			c.step()
		}
		if c.yielded && l.quantum.bytes > used {
			l.yielded = l.yielded[:len(l.yielded)-1]
			served = append(served, c)
		}
	}
	l.yielded = append(l.yielded, served...)
}

// submit sends the pending write bursts to the pool. It also makes one catch-up request for all pending linearizable
// reads that have the same timeout. It returns false if another goroutine has taken the loop over.
func (l *eventLoop) submit() bool {
	backend := l.server.cfg.Backend
	if writes := l.pendingWrites; len(writes) > 0 {
		l.pendingWrites = nil
		l.inFlight.Add(int32(len(writes)))
		if !l.watchdog.guard(func() { backend.SubmitAll(writes) }) {
			return false
		}
		l.pendingWrites = reuse.Reset(writes)
	}
	for timeout, readers := range l.pendingReads {
		delete(l.pendingReads, timeout)
		done := func(err error) {
			for _, c := range readers {
				c.catchUpErr = err
			}
			l.mu.Lock()
			l.completed = append(l.completed, readers...)
			l.wakeAndUnlock()
		}
		if !l.watchdog.guard(func() { backend.WhenCurrent(timeout, done) }) {
			return false
		}
	}
	return true
}

// drainInbox handles new connections, completed work and shutdown requests.
func (l *eventLoop) drainInbox() {
	l.mu.Lock()
	l.sleeping = false
	incoming, evicted, draining, paused := l.incoming, l.evicted, l.draining, l.paused
	l.incoming, l.evicted, l.draining, l.paused = nil, nil, nil, nil
	l.completedBuf, l.completed = l.completed, l.completedBuf[:0]
	stop, kill := l.stopRequested, l.killRequested
	l.mu.Unlock()

	for _, c := range incoming {
		ev := unix.EpollEvent{
			Events: unix.EPOLLIN | unix.EPOLLOUT | unix.EPOLLRDHUP | unix.EPOLLET,
			Fd:     int32(c.fd),
		}
		l.conns[int32(c.fd)] = c
		if err := unix.EpollCtl(l.epollFD, unix.EPOLL_CTL_ADD, c.fd, &ev); err != nil {
			l.server.cfg.Logger.Error("cannot register connection with epoll", "error", err)
			c.close()
		}
	}
	for i, c := range l.completedBuf {
		l.completedBuf[i] = nil
		c.resume()
	}
	for _, c := range evicted {
		if !c.closed {
			c.close()
		}
	}
	for _, c := range draining {
		c.drain()
	}
	for _, c := range paused {
		c.step()
	}
	if (stop && !l.stopping) || (kill && !l.killed) {
		l.stopping = true
		l.killed = kill
		for _, c := range l.conns {
			if kill {
				c.close()
			} else {
				c.drain()
			}
		}
	}
}

// drain makes the connection close after it has replied to its current pipeline.
func (c *loopConn) drain() {
	if !c.draining() {
		c.startDraining()
	}
	if !c.closed && !c.halfClosed {
		c.enqueueAfter(c.drainReserve(), &c.loop.draining) // in case the client never completes its command
	}
	c.step()
}

// enqueueAfter adds the connection to a list of the loop's inbox after d.
func (c *loopConn) enqueueAfter(d time.Duration, list *[]*loopConn) {
	time.AfterFunc(d, func() {
		c.loop.mu.Lock()
		*list = append(*list, c)
		c.loop.wakeAndUnlock()
	})
}

// checkBlocked closes connections that have been blocked or half-closed for too long.
func (l *eventLoop) checkBlocked() {
	now := time.Now()
	for _, c := range l.conns {
		switch {
		case c.blockedSince.IsZero(): // neither blocked nor half-closed
		case c.halfClosed && now.Sub(c.blockedSince) > halfCloseTimeout,
			now.Sub(c.blockedSince) > l.server.cfg.WriteTimeout:
			c.close()
		}
	}
}

// trimConns frees the spare buffers of inactive connections.
func (l *eventLoop) trimConns() {
	l.nextTrim = time.Time{}
	for _, c := range l.conns {
		if !c.busy && c.releaseIfAsked() {
			c.yield()
		}
		if c.busy || c.trimIfInactive() {
			l.scheduleTrim()
		}
	}
}

func (l *eventLoop) scheduleTrim() {
	if l.nextTrim.IsZero() {
		l.nextTrim = time.Now().Add(trimInterval)
	}
}

// close closes the socket. If work is in flight, the connection counts as open until that work
// completes.
func (c *loopConn) close() {
	c.closed = true
	c.unblock()
	if c.halfClosed {
		c.loop.numHalfClosed--
	}
	delete(c.loop.conns, int32(c.fd))
	c.loop.mu.Lock()
	delete(c.loop.open, c)
	c.loop.mu.Unlock()
	unix.Close(c.fd) // also removes it from the epoll set
	if c.busy {
		c.loop.numClosedBusy++
		if c.awaitingMemory {
			c.memory.account.Close() // ends the wait
		}
		return
	}
	c.server.connClosed(c.memory.account)
}

// halfClose begins a graceful close by shutting down the write side. See halfCloseTimeout.
func (c *loopConn) halfClose() {
	_ = unix.Shutdown(c.fd, unix.SHUT_WR) // discardInput detects a failed connection
	c.halfClosed = true
	c.blockedSince = time.Now()
	c.loop.numBlocked++
	c.loop.numHalfClosed++
	c.discardInput()
}

// discardInput drains a half-closed connection. It closes the connection if the client has closed its side.
func (c *loopConn) discardInput() {
	for range maxBurstsPerTurn { // each read counts as a burst, so that a flood cannot starve other connections
		n, err := unix.Read(c.fd, c.loop.discardBuf[:])
		switch {
		case errors.Is(err, unix.EINTR):
		case errors.Is(err, unix.EAGAIN):
			return
		case err != nil || n <= 0:
			c.close()
			return
		}
	}
	c.yield()
}

// yield postpones the connection's remaining work to the next iteration.
func (c *loopConn) yield() {
	if !c.yielded {
		c.yielded = true
		c.loop.yielded = append(c.loop.yielded, c)
	}
}

func (c *loopConn) unblock() {
	if !c.blockedSince.IsZero() {
		c.blockedSince = time.Time{}
		c.loop.numBlocked--
	}
}

// resume continues serving a connection whose in-flight work has completed.
func (c *loopConn) resume() {
	c.busy = false
	if c.closed {
		c.dispatcher.recordCommands()
		c.loop.numClosedBusy--
		c.server.connClosed(c.memory.account)
		return
	}
	switch {
	case c.awaitingMemory:
		c.awaitingMemory = false
		c.endMemoryWait(c.memoryErr)
	case c.awaitingCatchUp && !c.readAfterCatchUp():
		return // a disk read is now in flight
	case c.inBarrier:
		c.inBarrier = false
		c.flush()
	case len(c.burst.results) > 0:
		c.render(c.burst.results)
	default:
		c.render(c.burst.sub.Results)
	}
	c.step()
}

// step serves the connection until it would block or its turn ends, and reports its state to the budget.
func (c *loopConn) step() {
	if c.busy {
		return
	}
	c.advance()
	switch {
	case c.closed || c.awaitingMemory:
		return
	case c.busy:
		c.memory.account.Working()
	case !c.blockedSince.IsZero() || len(c.in.unprocessed()) > 0:
		c.memory.account.Stalled()
	}
	if c.memory.trimmable() {
		c.loop.scheduleTrim()
	}
}

// waitForMemory handles errNeedsMemory. The connection is not read until the reservation completes.
func (c *loopConn) waitForMemory() {
	c.busy, c.awaitingMemory = true, true
	c.memory.account.ReserveAsync(c.startMemoryWait(), func(err error) {
		c.memoryErr = err
		c.complete(false /* lastInFlight */)
	})
}

func (c *loopConn) advance() {
	bursts := 0
	for !c.busy && !c.closed && !c.yielded && c.blockedSince.IsZero() {
		switch {
		case c.barrier != nil:
			c.startBarrier()
		case c.protocolErr != nil:
			c.reportProtocolError()
		case c.client.closing:
			if c.flush() {
				c.halfClose()
			}
			return
		case c.mustFlush():
			if !c.flush() {
				return
			}
		case bursts == maxBurstsPerTurn, !c.loop.quantum.allows(c.client.db.tenant, len(c.in.unprocessed())):
			if c.flush() {
				c.yield()
			}
			return
			// The remaining conditions do the work, in order: start a burst from the buffered input; if
			// there is none, send the replies; then read more input.
		case len(c.in.unprocessed()) > 0 && c.nextBurst():
			bursts++
		case !c.flush():
			return
		case !c.fill():
			if c.eof && !c.closed {
				c.halfClose()
			}
			return
		}
	}
}

// nextBurst starts a burst from the read buffer. It returns false if more input is needed.
func (c *loopConn) nextBurst() bool {
	step, n := c.startBurst()
	switch step {
	case stepSendReplies:
		if c.flush() {
			c.yield()
		}
		return true
	case stepWaitForMemory:
		c.waitForMemory()
		return true
	}
	c.loop.quantum.charge(c.client.db.tenant, n)
	progressed := n > 0 || c.protocolErr != nil
	switch step {
	case stepRead:
		c.startRead()
	case stepSubmit:
		c.busy = true
		c.loop.pendingWrites = append(c.loop.pendingWrites, c.submission())
	case stepSubmitFlushes:
		c.busy = true
		c.loop.inFlight.Add(1)
		c.submitFlushes()
	}
	return progressed
}

// startRead serves a read-only burst from memory if possible. Otherwise, a linearizable read waits for
// the local store to catch up, and a stale read goes to disk.
func (c *loopConn) startRead() {
	switch {
	case c.server.reader(!c.burst.hasLinearizableRead).TryRead(c.burst.sub.Ops, c.burst.results):
		c.render(c.burst.results)
	case c.burst.hasLinearizableRead:
		c.busy, c.awaitingCatchUp = true, true
		c.loop.pendingReads[c.timeout()] = append(c.loop.pendingReads[c.timeout()], c)
	default:
		c.readInBackground()
	}
}

// readAfterCatchUp continues a linearizable read once the catch-up request has succeeded or failed. It
// returns true if c.burst.results is ready, and false if it had to start a disk read.
func (c *loopConn) readAfterCatchUp() bool {
	c.awaitingCatchUp = false
	switch {
	case c.catchUpErr != nil:
		store.FailAll(c.burst.results, c.catchUpErr)
	case !c.server.localReader.TryRead(c.burst.sub.Ops, c.burst.results):
		c.readInBackground()
		return false
	}
	return true
}

// readInBackground executes a read-only burst on a new goroutine, because it may block on the disk.
func (c *loopConn) readInBackground() {
	c.busy = true
	go func() {
		c.read(c.server.localReader)
		c.complete(false /* lastInFlight */)
	}()
}

// startBarrier runs the pending barrier command on a new goroutine, because it may block.
func (c *loopConn) startBarrier() {
	c.busy, c.inBarrier = true, true
	go func() {
		c.runPendingBarrier()
		c.complete(false /* lastInFlight */)
	}()
}

// fill reads from the socket without blocking, and reports whether it got any data.
func (c *loopConn) fill() bool {
	c.eof = c.eof || c.drained()
	if c.eof || !c.readable {
		return false
	}
	space, err := c.readSpace()
	if err != nil {
		c.waitForMemory()
		return false
	}
	n, err := unix.Read(c.fd, space)
	switch {
	case errors.Is(err, unix.EINTR):
		return c.fill()
	case errors.Is(err, unix.EAGAIN):
		c.readable = false
		return false
	case err != nil || n <= 0:
		c.eof = true
		return false
	}
	c.received(n)
	if !c.in.filled && !c.hangup {
		c.readable = false // a short read drained the socket, so new data raises a new event
	}
	return true
}

// flush sends the buffered replies. It returns false if the write would block, the connection failed, or the replies
// are held for drainGap.
func (c *loopConn) flush() bool {
	if c.awaitsPipelineEnd() {
		if unread, err := unix.IoctlGetInt(c.fd, unix.SIOCINQ); err != nil || unread == 0 {
			if gap := c.remainingDrainGap(); gap > 0 {
				c.enqueueAfter(gap, &c.loop.paused)
				return false
			}
			c.endPipeline()
		}
	}
	for c.written < c.out.Len() {
		n, err := unix.Write(c.fd, c.out.Bytes()[c.written:])
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case errors.Is(err, unix.EAGAIN):
			c.blockedSince = time.Now()
			c.loop.numBlocked++
			return false
		case err != nil:
			c.close()
			return false
		}
		c.written += n
		c.server.stats.bytesOut.Add(uint64(n))
	}
	if c.written > 0 {
		c.written = 0
		c.repliesSent()
	}
	return true
}
