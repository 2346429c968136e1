package respapi

import (
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/limit/budget"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
)

// flushThresholdBytes is the size above which buffered replies are sent before the next burst.
const flushThresholdBytes = 256 << 10

// mustFlush reports whether the buffered replies must be sent before the next burst. Deferred calls can take many commits, so
// they must not delay earlier replies. The write also fails if the connection is closed, which drops these calls.
func (s *session) mustFlush() bool {
	return len(s.out.buf) > flushThresholdBytes || len(s.out.buf) > 0 && s.repeatBytes > 0
}

// portableConn serves one connection on a dedicated goroutine.
type portableConn struct {
	session
	// nc is the TCP connection, for deadlines and Close. Data goes through stream, which is nc or the
	// TLS connection on top of it. Closing a TLS connection could block on a client that does not read.
	nc     net.Conn
	stream io.ReadWriter

	stopped       atomic.Bool   // stopReading was called
	trimScheduled bool          // the read deadline is set, so that fill calls trimIfInactive
	done          chan struct{} // signaled when the pool completes the current burst
}

func newPortableConn(s *Server, nc net.Conn, id int64, account *budget.Account) *portableConn {
	c := &portableConn{nc: nc, stream: nc, done: make(chan struct{}, 1)}
	c.session = s.newSession(id, nc.RemoteAddr().String(), account)
	c.sub.Done = func(*pool.Submission) { c.done <- struct{}{} }
	return c
}

// stopReading makes the connection close after it has replied to the commands already read. It sets a
// deadline in the past, which also interrupts a blocked read.
func (c *portableConn) stopReading() {
	c.stopped.Store(true)
	c.nc.SetReadDeadline(time.Unix(1, 0))
}

func (c *portableConn) serve() {
	defer c.nc.Close()
	if c.server.cfg.TLS != nil && !c.handshake() {
		return
	}
	for !c.closing {
		if err := c.fill(); err != nil {
			if errors.Is(err, os.ErrDeadlineExceeded) {
				break // stopReading was called
			}
			return
		}
		err := c.serveBursts()
		if err != nil && !errors.Is(err, errIncomplete) {
			c.out.error("ERR " + err.Error())
			c.closing = true
		}
		if c.flush() != nil {
			return
		}
	}
	c.halfClose()
}

// halfClose shuts down the write side and discards input until the client closes too, or until
// halfCloseTimeout expires.
func (c *portableConn) halfClose() {
	tc, ok := c.stream.(interface{ CloseWrite() error })
	if !ok || tc.CloseWrite() != nil {
		return
	}
	c.nc.SetReadDeadline(time.Now().Add(halfCloseTimeout))
	io.Copy(io.Discard, c.nc)
}

// fill blocks until it has read at least one byte, or has set c.closing for lack of memory.
func (c *portableConn) fill() error {
	if c.start < len(c.in) {
		c.account.Stalled()
	}
	for !c.closing {
		space, err := c.readSpace()
		if err != nil {
			c.waitForMemory()
			continue
		}
		if !c.trimScheduled && c.trimmable() {
			c.scheduleTrim(true)
		}
		n, err := c.stream.Read(space)
		if n > 0 {
			c.received(n)
			return nil
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) || c.stopped.Load() {
			return err
		}
		c.scheduleTrim(c.trimIfInactive())
	}
	return nil
}

// scheduleTrim sets or clears the read deadline, without undoing stopReading.
func (c *portableConn) scheduleTrim(on bool) {
	c.trimScheduled = on
	var deadline time.Time
	if on {
		deadline = time.Now().Add(trimInterval)
	}
	c.nc.SetReadDeadline(deadline)
	if c.stopped.Load() {
		c.stopReading()
	}
}

// waitForMemory handles errNeedsMemory.
func (c *portableConn) waitForMemory() {
	if err := c.account.Reserve(c.trimBeforeWait()); err != nil {
		c.closeForMemory(err)
	}
}

// serveBursts executes all complete commands in the read buffer. It returns errIncomplete when there
// are none left.
func (c *portableConn) serveBursts() error {
	for !c.closing {
		n, barrier, args, err := c.planBurst(c.in[c.start:])
		if errors.Is(err, errNeedsMemory) {
			if len(c.out.buf) == 0 {
				c.waitForMemory()
			} else if err := c.flush(); err != nil {
				return err
			}
			continue
		}
		c.start += n
		if len(c.replies) > 0 || barrier != nil { // a flush follows, which ends this state
			c.account.Working()
		}
		c.executeBurst()
		if barrier != nil {
			c.runBarrier(barrier, args)
		}
		// Flush after a barrier, so that no further listing is built for a client that has gone.
		if barrier != nil || c.mustFlush() {
			if err := c.flush(); err != nil {
				return err
			}
		}
		if errors.Is(err, errIncomplete) && c.repeatBytes > 0 {
			continue // deferred commands precede the incomplete command
		}
		if err != nil {
			return err
		}
		if c.start == len(c.in) {
			return errIncomplete
		}
	}
	return errIncomplete
}

// executeBurst executes the planned burst and renders its replies.
func (c *portableConn) executeBurst() {
	hasOps, onlyReads := c.classifyBurst()
	switch {
	case !hasOps:
		c.render(nil)
	case c.rejectIfRateLimited():
	case onlyReads:
		results := c.readResults()
		if err := c.server.read(c.server.reader(!c.hasLinearizableRead), c.sub.Ops, results); err != nil {
			store.FailAll(results, err)
		}
		c.render(results)
	default:
		c.sub.Requests = c.requests()
		c.server.cfg.Backend.Submit(&c.sub)
		<-c.done
		c.render(c.sub.Results)
	}
}

// flush sends the buffered replies.
func (c *portableConn) flush() error {
	if len(c.out.buf) == 0 {
		return nil
	}
	if len(c.out.buf) > flushThresholdBytes {
		c.trim() // the write may block for long
	}
	c.account.Stalled()
	c.nc.SetWriteDeadline(time.Now().Add(c.server.cfg.WriteTimeout))
	n, err := c.stream.Write(c.out.buf)
	c.server.stats.bytesOut.Add(uint64(n))
	c.repliesSent()
	return err
}
