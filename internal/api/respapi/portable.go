package respapi

import (
	"errors"
	"io"
	"net"
	"os"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
)

const (
	portableReadBytes = 16 << 10 // initial size of a read buffer
	// flushThresholdBytes is the size above which buffered replies are sent before the next burst.
	flushThresholdBytes = limit.PendingReplyBytes / 4
	// maxIdleBufferBytes is the largest read or write buffer that an idle connection retains.
	maxIdleBufferBytes = 1 << 20
)

// portableConn serves one connection on a dedicated goroutine.
type portableConn struct {
	session
	// nc is the TCP connection, for deadlines and Close. Data goes through stream, which is nc or the
	// TLS connection on top of it. Closing a TLS connection could block on a client that does not read.
	nc     net.Conn
	stream io.ReadWriter

	in    []byte        // read buffer
	start int           // offset of the first unprocessed byte of in
	done  chan struct{} // signaled when the pool completes the current burst
}

func newPortableConn(s *Server, nc net.Conn, id int64) *portableConn {
	c := &portableConn{nc: nc, stream: nc, done: make(chan struct{}, 1)}
	c.session = s.newSession(id, nc.RemoteAddr().String())
	c.sub.Done = func(*pool.Submission) { c.done <- struct{}{} }
	if tc, ok := nc.(*net.TCPConn); ok {
		tc.SetNoDelay(true)
	}
	return c
}

// stopReading makes the connection close after it has replied to the commands already read. It sets a
// deadline in the past, which also interrupts a blocked read.
func (c *portableConn) stopReading() { c.nc.SetReadDeadline(time.Unix(1, 0)) }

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
	c.linger()
}

// linger half-closes the connection and discards input until the client closes too, or until
// lingerTimeout expires.
func (c *portableConn) linger() {
	tc, ok := c.stream.(interface{ CloseWrite() error })
	if !ok || tc.CloseWrite() != nil {
		return
	}
	c.nc.SetReadDeadline(time.Now().Add(lingerTimeout))
	io.Copy(io.Discard, c.nc)
}

// fill blocks until it has read at least one byte.
func (c *portableConn) fill() error {
	c.in = prepareReadBuffer(c.in, c.start, portableReadBytes, false /* grow */)
	c.start = 0
	n, err := c.stream.Read(c.in[len(c.in):cap(c.in)])
	c.in = c.in[:len(c.in)+n]
	c.server.stats.bytesIn.Add(uint64(n))
	if n > 0 {
		return nil
	}
	return err
}

// serveBursts executes all complete commands in the read buffer. It returns errIncomplete when there
// are none left.
func (c *portableConn) serveBursts() error {
	for !c.closing {
		n, barrier, args, err := c.planBurst(c.in[c.start:])
		c.start += n
		c.executeBurst()
		if barrier != nil {
			c.runBarrier(barrier, args)
		}
		if len(c.out.buf) > flushThresholdBytes {
			if err := c.flush(); err != nil {
				return err
			}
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
		results := make([]quipu.Result, len(c.sub.Ops))
		if err := c.server.read(c.server.reader(!c.hasLinearizableRead), c.sub.Ops, results); err != nil {
			failResults(results, err)
		}
		c.render(results)
	default:
		c.sub.Requests = max(c.numCommands, 1)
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
	c.nc.SetWriteDeadline(time.Now().Add(c.server.cfg.WriteTimeout))
	n, err := c.stream.Write(c.out.buf)
	c.server.stats.bytesOut.Add(uint64(n))
	c.out.reset()
	c.resetBurst()
	return err
}
