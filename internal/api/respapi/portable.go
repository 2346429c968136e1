package respapi

import (
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/api/respapi/resp"
	"github.com/quipudb/quipu/internal/limit/budget"
	"github.com/quipudb/quipu/internal/network/backlog"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
)

// portableConn serves one connection on a dedicated goroutine.
type portableConn struct {
	*session
	// nc is the TCP connection, for deadlines and Close. Data goes through stream, which is nc or the
	// TLS connection on top of it. Closing a TLS connection could block on a client that does not read.
	nc     net.Conn
	stream io.ReadWriter

	stopped       atomic.Bool   // stopReading was called
	trimScheduled bool          // the read deadline is set, so that fill calls trimIfInactive
	lastInput     time.Time     // when a read last returned data
	done          chan struct{} // signaled when the pool completes the current burst
}

func newPortableConn(s *Server, nc net.Conn, id int64, account *budget.Account) *portableConn {
	c := &portableConn{nc: nc, stream: nc, done: make(chan struct{}, 1)}
	c.session = newSession(s, id, nc.RemoteAddr().String(), account)
	c.burst.sub.Done = func(*pool.Submission) { c.done <- struct{}{} }
	return c
}

// stopReading makes the connection close after it has replied to the commands already read. It sets a
// deadline in the past, which also interrupts a blocked read.
func (c *portableConn) stopReading() {
	c.stopped.Store(true)
	_ = c.nc.SetReadDeadline(time.Unix(1, 0)) // fails only if nc is closed
}

func (c *portableConn) serve() {
	defer c.nc.Close()
	if c.server.cfg.TLS != nil && !c.handshake() {
		return
	}
	for !c.client.closing {
		if err := c.fill(); err != nil {
			if errors.Is(err, os.ErrDeadlineExceeded) {
				break // stopReading was called
			}
			return
		}
		err := c.serveBursts()
		if err != nil && !errors.Is(err, resp.ErrIncomplete) {
			c.out.Error("ERR " + err.Error())
			c.client.closing = true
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
	if err := c.nc.SetReadDeadline(time.Now().Add(halfCloseTimeout)); err != nil {
		return
	}
	_, _ = io.Copy(io.Discard, c.nc) // the connection is closed however this ends
}

// fill blocks until it has read at least one byte, or has set c.client.closing for lack of memory.
func (c *portableConn) fill() error {
	if len(c.in.unprocessed()) > 0 {
		c.memory.account.Stalled()
	}
	for !c.client.closing {
		space, err := c.readSpace()
		if err != nil {
			c.waitForMemory()
			continue
		}
		if !c.trimScheduled && c.memory.trimmable() {
			c.scheduleTrim(true)
		}
		n, err := c.stream.Read(space)
		if n > 0 {
			if c.inputAbandoned() {
				return net.ErrClosed // the client may have resent these commands
			}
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

// inputAbandoned reports whether the client has given up on the input that was just read. It asks the kernel
// only after a pause between reads, so that a busy connection needs no extra system call.
func (c *portableConn) inputAbandoned() bool {
	const minPause = 100 * time.Millisecond
	previous := c.lastInput
	c.lastInput = time.Now()
	return c.lastInput.Sub(previous) >= minPause && backlog.WasReset(c.nc)
}

// scheduleTrim sets or clears the read deadline, without undoing stopReading.
func (c *portableConn) scheduleTrim(on bool) {
	c.trimScheduled = on
	var deadline time.Time
	if on {
		deadline = time.Now().Add(trimInterval)
	}
	_ = c.nc.SetReadDeadline(deadline) // fails only if nc is closed, which the next read reports
	if c.stopped.Load() {
		c.stopReading()
	}
}

// waitForMemory handles errNeedsMemory.
func (c *portableConn) waitForMemory() {
	if err := c.memory.account.Reserve(c.trimBeforeWait()); err != nil {
		c.closeForMemory(err)
	}
}

// serveBursts executes all complete commands in the read buffer. It returns resp.ErrIncomplete when there
// are none left.
func (c *portableConn) serveBursts() error {
	for !c.client.closing {
		_, barrier, args, err := c.planBurst()
		if errors.Is(err, errNeedsMemory) {
			if c.out.Len() == 0 {
				c.waitForMemory()
			} else if err := c.flush(); err != nil {
				return err
			}
			continue
		}
		if len(c.burst.replies) > 0 || barrier != nil { // a flush follows, which ends this state
			c.memory.account.Working()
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
		if errors.Is(err, resp.ErrIncomplete) && c.deferral.pending() {
			continue // deferred commands precede the incomplete command
		}
		if err != nil {
			return err
		}
		if len(c.in.unprocessed()) == 0 {
			return resp.ErrIncomplete
		}
	}
	return resp.ErrIncomplete
}

// executeBurst executes the planned burst and renders its replies.
func (c *portableConn) executeBurst() {
	hasOps, onlyReads := c.burst.classify()
	switch {
	case !hasOps:
		c.render(nil)
	case c.rejectIfRateLimited():
	case onlyReads:
		results := c.burst.newResults()
		reader := c.server.reader(!c.burst.hasLinearizableRead)
		if err := c.server.read(reader, c.burst.sub.Ops, results); err != nil {
			store.FailAll(results, err)
		}
		c.render(results)
	default:
		c.server.cfg.Backend.Submit(c.submission())
		<-c.done
		c.render(c.burst.sub.Results)
	}
}

// flush sends the buffered replies.
func (c *portableConn) flush() error {
	if c.out.Len() == 0 {
		return nil
	}
	if c.out.Len() > flushThresholdBytes {
		c.trim() // the write may block for long
	}
	c.memory.account.Stalled()
	if err := c.nc.SetWriteDeadline(time.Now().Add(c.server.cfg.WriteTimeout)); err != nil {
		return err
	}
	n, err := c.stream.Write(c.out.Bytes())
	c.server.stats.bytesOut.Add(uint64(n))
	c.repliesSent()
	return err
}
