package backlog

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// inspect returns how long a new connection has waited, and whether the client has closed it.
func inspect(c net.Conn) (wait time.Duration, closed bool) {
	control(c, func(fd int) {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			wait = time.Duration(info.Last_data_sent) * time.Millisecond // counts from the handshake until the first write
			closed = info.State == unix.BPF_TCP_CLOSE_WAIT || info.State == unix.BPF_TCP_CLOSE
		}
	})
	return wait, closed
}

// isResetAndSilent reports whether a connection has been reset, and has received no data for at least d.
func isResetAndSilent(fd int, d time.Duration) bool {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return false
	}
	return info.State == unix.BPF_TCP_CLOSE && time.Duration(info.Last_data_recv)*time.Millisecond >= d
}
