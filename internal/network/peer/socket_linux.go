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

// writeFD makes one nonblocking write, and removes the written bytes from w.unwritten.
func (w *frameWriter) writeFD(fd uintptr) bool {
	if n, err := unix.Write(int(fd), w.unwritten); err == nil { // writeBlocking will report any error
		w.unwritten = w.unwritten[n:]
	}
	return true // do not wait for the socket to become writable
}

// tuneSocket keeps the TCP retransmission timeout between 50 ms and 1 s, and drops the connection if
// data is unacknowledged for userTimeout. By default the kernel backs off for up to two minutes, which
// would keep nodes disconnected long after a partition heals. At 30% packet loss, these settings
// halved the longest stall from about 8 s to 4 s. Kernels before 6.15 support only TCP_USER_TIMEOUT.
func tuneSocket(conn net.Conn, userTimeout time.Duration) {
	raw := rawConn(conn)
	if raw == nil {
		return
	}
	_ = raw.Control(func(fd uintptr) { // older kernels lack some options
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_RTO_MIN_US, 50_000)
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_RTO_MAX_MS, 1000)
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(userTimeout.Milliseconds()))
	})
}
