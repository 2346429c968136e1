package respapi

import (
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/limit/budget"
	"github.com/quipudb/quipu/internal/network/backlog"
	"github.com/quipudb/quipu/internal/pool"
)

// portableConn serves one connection on a dedicated goroutine. The pool usually commits on that goroutine. If the
// commit blocks, a new goroutine takes the connection over, so that the client gets its reply on time.
type portableConn struct {
	*session
	// nc is the TCP connection, for deadlines and Close. Data goes through stream, which is nc or the
	// TLS connection on top of it. Closing a TLS connection could block on a client that does not read.
	nc     net.Conn
	stream io.ReadWriter

	stopped       atomic.Bool   // drain was called
	readAhead     bool          // flush has read input that serveBursts may not have seen
	trimScheduled bool          // the read deadline is set, so that fill calls trimIfInactive
	lastInput     time.Time     // when a read last returned data
	done          chan struct{} // signaled when the pool completes the current burst

	watchdog  watchdog
	submitted bool // the current burst is in the pool
}

// errTakenOver means that another goroutine serves the connection, so the caller must not touch it.
var errTakenOver = errors.New("the connection was taken over")

func newPortableConn(s *Server, nc net.Conn, id int64, account *budget.Account) *portableConn {
	c := &portableConn{nc: nc, stream: nc, done: make(chan struct{}, 1)}
	c.session = newSession(s, id, nc.RemoteAddr().String(), account)
	c.burst.sub.Done = func(*pool.Submission) { c.done <- struct{}{} }
	c.watchdog.takeOver = func() { s.wg.Go(c.run) }
	return c
}

// drain makes the connection close after it has replied to its current pipeline. It sets a deadline in the past,
// which interrupts a blocked read. It may be called from any goroutine.
func (c *portableConn) drain() {
	c.stopped.Store(true)
	_ = c.nc.SetReadDeadline(time.Unix(1, 0)) // fails only if nc is closed
}

func (c *portableConn) serve() {
	if c.server.cfg.TLS != nil && !c.handshake() {
		c.close()
		return
	}
	c.run()
}

// run serves the connection until it is closed or taken over. After a takeover, it begins with the submitted burst.
func (c *portableConn) run() {
	switch err := c.serveInput(); {
	case errors.Is(err, errTakenOver):
		return
	case err == nil:
		c.halfClose()
	}
	c.close()
}

// serveInput returns nil if the connection should be closed gracefully.
func (c *portableConn) serveInput() error {
	for c.submitted || !c.client.closing {
		if !c.submitted {
			if err := c.fill(); errors.Is(err, os.ErrDeadlineExceeded) {
				return nil // the connection is drained
			} else if err != nil {
				return err
			}
		}
		if err := c.serveBursts(); err != nil {
			return err
		}
		if err := c.flush(); err != nil {
			return err
		}
	}
	return nil
}

func (c *portableConn) close() {
	c.nc.Close()
	c.server.mu.Lock()
	delete(c.server.conns, c)
	c.server.mu.Unlock()
	c.server.connClosed(c.memory.account)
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

// fill blocks until it has read at least one byte, or has rejected the next command for lack of memory. It returns
// os.ErrDeadlineExceeded once the connection is drained.
func (c *portableConn) fill() error {
	if c.readAhead {
		c.readAhead = false
		return nil
	}
	if len(c.in.unprocessed()) > 0 {
		c.memory.account.Stalled()
	}
	for !c.client.closing {
		c.noticeDrain()
		switch {
		case c.drained():
			return os.ErrDeadlineExceeded
		case c.draining() && len(c.in.unprocessed()) == 0:
			return c.readUntil(c.pipelineEnd())
		case c.draining():
			return c.readUntil(c.drainUntil)
		case !c.trimScheduled && c.memory.trimmable():
			c.scheduleTrim(true)
		}
		if err := c.readOnce(); !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
		c.scheduleTrim(c.trimIfInactive())
		if c.releaseIfAsked() {
			break
		}
	}
	return nil
}

// pipelineGap is how long a connection waits to find out whether a pipeline continues. It cannot ask the kernel,
// because TLS has its own buffer.
const pipelineGap = time.Millisecond

// pipelineEnd returns the time at which the pipeline has ended if no more input arrives.
func (c *portableConn) pipelineEnd() time.Time {
	return time.Now().Add(max(pipelineGap, c.remainingDrainGap()))
}

// noticeDrain starts draining if drain has been called.
func (c *portableConn) noticeDrain() {
	if c.stopped.Load() && !c.draining() {
		c.startDraining()
	}
}

// readUntil is readOnce with the given deadline.
func (c *portableConn) readUntil(deadline time.Time) error {
	defer c.scheduleTrim(false)
	for {
		_ = c.nc.SetReadDeadline(deadline) // fails only if nc is closed, which the read reports
		if err := c.readOnce(); !errors.Is(err, os.ErrDeadlineExceeded) || !time.Now().Before(deadline) {
			return err
		}
		// drain has interrupted the read.
	}
}

// readOnce reads at least one byte, or rejects the next command for lack of memory.
func (c *portableConn) readOnce() error {
	space, err := c.readSpace()
	for ; err != nil; space, err = c.readSpace() {
		c.waitForMemory()
		if c.client.closing || c.skip.skipsNext() {
			return nil
		}
	}
	n, err := c.stream.Read(space)
	if n == 0 {
		return err
	}
	if c.inputAbandoned() {
		return net.ErrClosed // the client may have resent these commands
	}
	c.received(n)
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

// scheduleTrim sets or clears the read deadline, without undoing drain.
func (c *portableConn) scheduleTrim(on bool) {
	c.trimScheduled = on
	var deadline time.Time
	if on {
		deadline = time.Now().Add(trimInterval)
	}
	_ = c.nc.SetReadDeadline(deadline) // fails only if nc is closed, which the next read reports
	if c.stopped.Load() {
		c.drain()
	}
}

// waitForMemory handles errNeedsMemory.
func (c *portableConn) waitForMemory() {
	c.endMemoryWait(c.memory.account.Reserve(c.startMemoryWait()))
}

// serveBursts executes all complete commands in the read buffer.
func (c *portableConn) serveBursts() error {
	for c.submitted || !c.client.closing {
		if !c.submitted {
			switch step, _ := c.startBurst(); step {
			case stepSendReplies:
				if err := c.flush(); err != nil {
					return err
				}
				continue
			case stepWaitForMemory:
				c.waitForMemory()
				continue
			default:
				if !c.execute(step) {
					return errTakenOver
				}
			}
		}
		if err := c.finishBurst(); err != nil {
			return err
		}
		switch {
		case c.protocolErr != nil:
			c.reportProtocolError()
		case c.incomplete && c.deferral.pending(): // deferred commands precede the incomplete command
		case c.incomplete, len(c.in.unprocessed()) == 0:
			return nil
		}
	}
	return nil
}

// execute reads or submits the planned burst. It returns false if the connection was taken over.
func (c *portableConn) execute(step burstStep) bool {
	if len(c.burst.replies) > 0 || c.barrier != nil { // a flush follows, which ends this state
		c.memory.account.Working()
	}
	switch step {
	case stepRead:
		c.read(c.server.reader(!c.burst.hasLinearizableRead))
		c.render(c.burst.results)
	case stepSubmit:
		c.submitted = true
		sub := c.submission()
		return c.watchdog.guard(func() { c.server.cfg.Backend.Submit(sub) })
	case stepSubmitFlushes:
		c.submitted = true
		c.submitFlushes()
	}
	return true
}

// finishBurst waits for a submitted burst and renders it. It then runs the barrier command, if any.
func (c *portableConn) finishBurst() error {
	if c.submitted {
		<-c.done
		c.submitted = false
		c.render(c.burst.sub.Results)
	}
	if c.barrier != nil {
		c.runPendingBarrier()
		return c.flush()
	}
	if c.mustFlush() {
		return c.flush()
	}
	return nil
}

// flush sends the buffered replies.
func (c *portableConn) flush() error {
	if c.out.Len() == 0 {
		return nil
	}
	c.noticeDrain()
	if c.awaitsPipelineEnd() && !c.client.closing {
		if c.readUntil(c.pipelineEnd()) == nil {
			c.readAhead = true
		} else {
			c.endPipeline() // the next read reports any error other than the timeout
		}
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
