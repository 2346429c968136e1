package respapi

import (
	"errors"
	"fmt"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
)

// loop serves all connections on one thread: it reads every connection that
// has something, hands all their bursts to the pool in one call, which mostly
// commits them on this very thread, and writes the answers. Against a
// goroutine a connection that saves a wake-up and a hop between threads for
// each burst.
//
// A connection has one burst under way at most. Bursts that can't be answered
// at once, since the pool's committer has them, or a list or the disk is read
// on a goroutine, come back through finished; an event descriptor wakes the
// loop only if it sleeps. Where one burst is under way and the loop sleeps, whoever ends
// it takes the loop's turn and writes the answer: one wake-up less for a lone client.
//
// Descriptors are registered once, edge-triggered for reading and writing:
// readable and blocked remember what epoll said. All fields but those under mu
// belong to whoever has the turn: the loop, except while it sleeps.
type loop struct {
	server *Server
	epoll  int
	wakeFD int
	conns  map[int32]*loopConn
	subs   []*pool.Submission // of this round
	asking []*loopConn        // of this round, too
	taken  []*loopConn
	again  []*loopConn // had their turn in this round and have more to serve

	stopping  bool           // stop was seen
	killed    bool           // so was kill
	leaving   int            // connections that are closed, but have a burst under way
	blocked   int            // connections whose client does not take its answers, or that linger
	lingering int            // of these
	waste     [64 << 10]byte // what lingering connections still send

	turn     sync.Mutex   // for mu's holders only to try
	underWay atomic.Int32 // bursts that the pool has

	mu       sync.Mutex
	incoming []*loopConn
	finished []*loopConn
	sleeping bool
	stop     bool
	kill     bool
	exited   bool
}

// loopConn is a connection of the loop.
type loopConn struct {
	session
	loop     *loop
	fd       int
	in       []byte
	start    int  // of what is not served
	full     bool // the last read filled the buffer
	readable bool // epoll told, and it was not read to the end
	hangup   bool // the client has shut its side, or the connection broke
	eof      bool // nothing more is read
	gone     bool // closed, but its burst is under way
	lingers  bool // our side is shut; see lingerTime
	busy     bool // a burst is under way
	waits    bool // in the loop's again
	results  []quipu.Result

	asks     bool  // the burst waits until the store is current
	outdated error // why it could not be, of the last such burst

	alone     *command // to run when the burst is answered
	aloneArgs [][]byte
	broken    error // what was parsed last is an error, to be answered after the burst

	written      int // bytes of out
	blockedSince time.Time
}

const (
	loopReadBytes    = 4 << 10
	loopMaxReadBytes = 64 << 10
	loopEvents       = 512
	// turnBursts is how many bursts of a connection are served before it is the
	// others' turn. Only reads come to that: a burst with a write ends the turn.
	turnBursts = 2
)

func newLoop(s *Server) (*loop, error) {
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("epoll: %w", err)
	}
	wake, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		unix.Close(epoll)
		return nil, fmt.Errorf("eventfd: %w", err)
	}
	l := &loop{server: s, epoll: epoll, wakeFD: wake, conns: make(map[int32]*loopConn)}
	ev := unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(wake)}
	if err := unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, wake, &ev); err != nil {
		l.closeFDs()
		return nil, fmt.Errorf("epoll: %w", err)
	}
	return l, nil
}

func (l *loop) closeFDs() {
	unix.Close(l.epoll)
	unix.Close(l.wakeFD)
}

// add takes a connection over from the net package; false if it has no
// descriptor to take.
func (l *loop) add(nc net.Conn, id int64) bool {
	sc, ok := nc.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return false
	}
	fd := -1
	if cerr := raw.Control(func(own uintptr) {
		fd, err = unix.FcntlInt(own, unix.F_DUPFD_CLOEXEC, 0)
	}); cerr != nil || err != nil {
		return false
	}
	c := &loopConn{loop: l, fd: fd}
	c.session = l.server.newSession(id, nc.RemoteAddr().String())
	c.sub.Done = c.subDone
	unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1)
	nc.Close()
	l.mu.Lock()
	if l.exited || l.stop {
		l.mu.Unlock()
		unix.Close(fd)
		l.server.closed()
		return true
	}
	l.incoming = append(l.incoming, c)
	l.wake()
	return true
}

// wake makes the loop look at what is under mu, which is held and given back.
func (l *loop) wake() {
	defer l.mu.Unlock() // not before: the loop may end and close the descriptor
	if l.sleeping {
		l.sleeping = false
		one := [8]byte{1}
		unix.Write(l.wakeFD, one[:])
	}
}

// shutdown lets every connection answer what it has read; kill closes them.
func (l *loop) shutdown(kill bool) {
	l.mu.Lock()
	if l.exited {
		l.mu.Unlock()
		return
	}
	l.stop = true
	l.kill = l.kill || kill
	l.wake()
}

// subDone is the pool's answer to a burst.
func (c *loopConn) subDone(*pool.Submission) {
	c.results = c.sub.Results
	c.finish(c.loop.underWay.Add(-1) == 0)
}

// finish brings a connection back to the loop, from any goroutine. The last one under
// way is served by that goroutine if the loop sleeps.
func (c *loopConn) finish(last bool) {
	l := c.loop
	l.mu.Lock()
	l.finished = append(l.finished, c)
	if last && l.sleeping && l.turn.TryLock() {
		l.mu.Unlock()
		l.standIn()
		l.turn.Unlock()
		return
	}
	l.wake()
}

// standIn serves what has come in, for the loop, which sleeps on unless there is more
// for it to do: the goroutine is the store's, and must not be kept by a client that goes
// on and on.
func (l *loop) standIn() {
	l.takeOver()
	l.submit()
	if l.timeout() != forever || l.stopping {
		l.mu.Lock()
		l.sleeping = true // in epoll still, with its former timeout
		l.wake()
	}
}

// run serves until shutdown.
func (l *loop) run() {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var events [loopEvents]unix.EpollEvent
	l.turn.Lock()
	defer l.turn.Unlock()
	for {
		timeout := l.timeout()
		l.turn.Unlock()
		n, err := unix.EpollWait(l.epoll, events[:], timeout)
		l.turn.Lock()
		l.awake()
		if err != nil && !errors.Is(err, unix.EINTR) {
			l.server.cfg.Logger.Error("epoll", "error", err)
		}
		for i := range max(n, 0) {
			l.event(&events[i])
		}
		l.goOn()
		l.submit()
		l.takeOver() // mostly the answers to what was submitted
		l.submit()
		if l.blocked > 0 {
			l.dropBlocked()
		}
		if l.stopping && len(l.conns)+l.leaving == 0 && l.exit() {
			return
		}
	}
}

// awake tells that nobody needs to wake the loop.
func (l *loop) awake() {
	l.mu.Lock()
	l.sleeping = false
	l.mu.Unlock()
}

// exit ends the loop unless something has come in.
func (l *loop) exit() bool {
	l.mu.Lock()
	if len(l.incoming)+len(l.finished) > 0 {
		l.mu.Unlock()
		return false
	}
	l.exited = true
	l.mu.Unlock()
	l.closeFDs()
	return true
}

// timeout is how long epoll may wait: not at all if something has come in.
func (l *loop) timeout() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.incoming)+len(l.finished)+len(l.again) > 0 || l.stop && !l.stopping || l.kill && !l.killed {
		return 0
	}
	l.sleeping = true
	switch {
	case l.lingering > 0:
		return 20 // nothing tells that the last answers have arrived
	case l.blocked > 0:
		return 1000
	default:
		return forever
	}
}

// forever lets epoll wait until something comes.
const forever = -1

// event takes in what epoll tells. It may be of a connection that was closed since, and
// whose descriptor another one has: that costs a read in vain.
func (l *loop) event(ev *unix.EpollEvent) {
	if ev.Fd == int32(l.wakeFD) {
		var b [8]byte
		unix.Read(l.wakeFD, b[:])
		return
	}
	c := l.conns[ev.Fd]
	if c == nil {
		return
	}
	if c.lingers {
		c.discard()
		return
	}
	if ev.Events&(unix.EPOLLIN|unix.EPOLLRDHUP|unix.EPOLLHUP|unix.EPOLLERR) != 0 {
		c.readable = true
		c.hangup = c.hangup || ev.Events&(unix.EPOLLRDHUP|unix.EPOLLHUP|unix.EPOLLERR) != 0
	}
	if ev.Events&(unix.EPOLLOUT|unix.EPOLLHUP|unix.EPOLLERR) != 0 && !c.blockedSince.IsZero() {
		c.unblock()
	}
	c.step()
}

// goOn gives a turn to the connections that had more to serve.
func (l *loop) goOn() {
	again := l.again
	l.again = nil
	for _, c := range again {
		c.waits = false
		if c.lingers && !c.gone {
			c.discard()
		} else {
			c.step()
		}
	}
}

// submit hands the round's bursts to the pool, and has the store tell when it can
// answer the reads.
func (l *loop) submit() {
	if len(l.subs) > 0 {
		l.underWay.Add(int32(len(l.subs)))
		l.server.cfg.Backend.SubmitAll(l.subs)
		clear(l.subs)
		l.subs = l.subs[:0]
	}
	if len(l.asking) > 0 {
		asking := l.asking
		l.asking = nil
		l.server.cfg.Backend.WhenCurrent(l.server.cfg.Deadline, func(err error) {
			for _, c := range asking {
				c.outdated = err
			}
			l.mu.Lock()
			l.finished = append(l.finished, asking...)
			l.wake()
		})
	}
}

// takeOver serves what has come in from other goroutines.
func (l *loop) takeOver() {
	l.mu.Lock()
	l.sleeping = false
	incoming := l.incoming
	l.incoming = nil
	l.taken, l.finished = l.finished, l.taken[:0]
	stop, kill := l.stop, l.kill
	l.mu.Unlock()
	for _, c := range incoming {
		ev := unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLOUT | unix.EPOLLRDHUP | unix.EPOLLET, Fd: int32(c.fd)}
		l.conns[int32(c.fd)] = c
		if err := unix.EpollCtl(l.epoll, unix.EPOLL_CTL_ADD, c.fd, &ev); err != nil {
			l.server.cfg.Logger.Error("epoll", "error", err)
			c.close()
		}
	}
	for i, c := range l.taken {
		l.taken[i] = nil
		c.finished()
	}
	if stop && !l.stopping || kill && !l.killed {
		l.stopping, l.killed = true, kill
		for _, c := range l.conns {
			c.eof = true
			if kill {
				c.close()
			} else {
				c.step()
			}
		}
	}
}

// dropBlocked closes connections whose client has not taken its answers, or not
// closed its side, for too long.
func (l *loop) dropBlocked() {
	now := time.Now()
	for _, c := range l.conns {
		switch {
		case c.blockedSince.IsZero():
		case c.lingers && now.Sub(c.blockedSince) > lingerTime, now.Sub(c.blockedSince) > l.server.cfg.WriteTimeout:
			c.close()
		case c.lingers:
			c.discard()
		}
	}
}

// close closes the connection; one with a burst under way is forgotten when
// that has ended.
func (c *loopConn) close() {
	c.gone = true
	c.unblock()
	if c.lingers {
		c.loop.lingering--
	}
	delete(c.loop.conns, int32(c.fd))
	unix.Close(c.fd) // leaves epoll with it
	if c.busy {
		c.loop.leaving++
		return
	}
	c.server.closed()
}

// leave ends the connection from our side. It is closed at once if the client
// has all its answers and sends nothing, else it lingers.
func (c *loopConn) leave() {
	unix.Shutdown(c.fd, unix.SHUT_WR)
	c.lingers, c.blockedSince = true, time.Now()
	c.loop.blocked++
	c.loop.lingering++
	c.discard()
}

// discard throws away what has come on a connection that lingers.
func (c *loopConn) discard() {
	for range turnBursts {
		n, err := unix.Read(c.fd, c.loop.waste[:])
		switch {
		case errors.Is(err, unix.EINTR):
		case errors.Is(err, unix.EAGAIN):
			if onTheWay, err := unix.IoctlGetInt(c.fd, unix.SIOCOUTQ); err != nil || onTheWay == 0 {
				c.close()
			}
			return
		case err != nil || n <= 0:
			c.close()
			return
		}
	}
	c.yield()
}

// yield ends the connection's turn though it has more to serve.
func (c *loopConn) yield() {
	if !c.waits {
		c.waits = true
		c.loop.again = append(c.loop.again, c)
	}
}

func (c *loopConn) unblock() {
	if !c.blockedSince.IsZero() {
		c.blockedSince = time.Time{}
		c.loop.blocked--
	}
}

// finished goes on with a connection whose burst, list or read has ended.
func (c *loopConn) finished() {
	c.busy = false
	if c.gone {
		c.count()
		c.loop.leaving--
		c.server.closed()
		return
	}
	switch {
	case c.asks && !c.answered():
		return
	case c.aloneArgs != nil && c.alone == nil:
		c.aloneArgs = nil // its answer is in out
	default:
		c.render(c.results)
	}
	c.step()
}

// step serves the connection as far as it goes without waiting, for one turn.
func (c *loopConn) step() {
	for bursts := 0; !c.busy && !c.gone && !c.waits && c.blockedSince.IsZero(); {
		switch {
		case c.alone != nil:
			c.runAlone()
		case c.broken != nil:
			c.out.fail("ERR " + c.broken.Error())
			c.broken, c.closing = nil, true
		case c.closing:
			if c.flush() {
				c.leave()
			}
			return
		case len(c.out.buf) > limit.PendingAnswerBytes/4:
			if !c.flush() {
				return
			}
		case bursts == turnBursts:
			if c.flush() {
				c.yield()
			}
			return
		case c.start < len(c.in) && c.burst():
			bursts++
		case !c.flush():
			return
		case !c.fill():
			if c.eof && !c.gone {
				c.leave()
			}
			return
		}
	}
}

// burst plans what was read and begins its answer; false if no command is
// complete.
func (c *loopConn) burst() bool {
	n, alone, args, err := c.gather(c.in[c.start:])
	c.start += n
	c.alone = alone
	if alone != nil {
		c.aloneArgs = args
	}
	if err != nil && !errors.Is(err, errIncomplete) {
		c.broken = err
	}
	ops, reads := c.needsStore()
	switch {
	case !ops:
		c.render(nil)
	case reads:
		c.read()
	default:
		c.busy = true
		c.sub.Requests = max(c.commands, 1)
		c.loop.subs = append(c.loop.subs, &c.sub)
	}
	return n > 0 || c.broken != nil
}

// read answers a burst of reads from memory, or has the store asked when what it
// holds is current.
func (c *loopConn) read() {
	c.results = slices.Grow(emptied(c.results), len(c.sub.Ops))[:len(c.sub.Ops)]
	clear(c.results)
	switch {
	case c.server.reader(!c.current).TryRead(c.sub.Ops, c.results):
		c.render(c.results)
	case c.current:
		c.busy, c.asks = true, true
		c.loop.asking = append(c.loop.asking, c)
	default:
		c.readCold()
	}
}

// answered goes on with a burst of reads when the store is current, or can't tell;
// false if it waits for the disk.
func (c *loopConn) answered() bool {
	c.asks = false
	switch {
	case c.outdated != nil:
		refuse(c.results, c.outdated)
	case !c.server.own.TryRead(c.sub.Ops, c.results):
		c.readCold()
		return false
	}
	return true
}

// readCold answers a burst of reads on a goroutine.
func (c *loopConn) readCold() {
	c.busy = true
	go func() {
		if err := c.server.read(c.server.own, c.sub.Ops, c.results); err != nil {
			refuse(c.results, err)
		}
		c.finish(false)
	}()
}

// runAlone runs a command that may wait for the disk on a goroutine.
func (c *loopConn) runAlone() {
	alone, args := c.alone, c.aloneArgs
	c.alone = nil
	c.busy = true
	go func() {
		c.runBarrier(alone, args)
		c.finish(false)
	}()
}

// fill reads what has come; false if there is nothing to serve.
func (c *loopConn) fill() bool {
	if c.eof || !c.readable {
		return false
	}
	c.in, c.start = makeRoom(c.in, c.start, loopReadBytes, c.full && cap(c.in) < loopMaxReadBytes), 0
	space := c.in[len(c.in):cap(c.in)]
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
	c.in = c.in[:len(c.in)+n]
	c.server.stats.in.Add(uint64(n))
	c.full = n == len(space)
	if !c.full && !c.hangup {
		c.readable = false // epoll tells of what comes after a short read
	}
	return true
}

// flush writes the answers; false if the client does not take them, or is gone.
func (c *loopConn) flush() bool {
	for c.written < len(c.out.buf) {
		n, err := unix.Write(c.fd, c.out.buf[c.written:])
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case errors.Is(err, unix.EAGAIN):
			c.blockedSince = time.Now()
			c.loop.blocked++
			return false
		case err != nil:
			c.close()
			return false
		}
		c.written += n
		c.server.stats.out.Add(uint64(n))
	}
	c.written = 0
	c.out.reset()
	c.begin()
	return true
}
