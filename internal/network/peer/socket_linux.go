package peer

import (
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

func rawConn(conn net.Conn) syscall.RawConn {
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		return nil
	}
	return raw
}

// tryWrite writes rest with one system call that does not wait; false if
// something is left.
func (o *outlet) tryWrite() bool {
	if o.raw.Write(o.try) != nil {
		return false
	}
	n := o.written
	for n > 0 && n >= len(o.rest[0]) {
		n -= len(o.rest[0])
		o.rest = o.rest[1:]
		if len(o.rest) == 0 {
			return true
		}
	}
	if n > 0 {
		o.rest[0] = o.rest[0][n:]
	}
	return false
}

func (o *outlet) tryOnce(fd uintptr) bool {
	o.written, _ = unix.Writev(int(fd), o.rest) // an error comes again in write
	return true                                 // don't wait
}

// tune makes the kernel quicker to repeat what was not acknowledged, and to give
// a connection up when that lasts too long. By itself it waits ever longer, up
// to two minutes, so that nodes would stay apart when their network is back; and
// at 30 % of packets lost, messages each 50 ms came with pauses of 4 s in place
// of 8. Kernels before 6.15 know only the last of the settings.
func tune(conn net.Conn, longest time.Duration) {
	raw := rawConn(conn)
	if raw == nil {
		return
	}
	raw.Control(func(fd uintptr) {
		unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_RTO_MIN_US, 50_000)
		unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_RTO_MAX_MS, 1000)
		unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(longest.Milliseconds()))
	})
}
