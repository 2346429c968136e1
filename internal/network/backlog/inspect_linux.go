package backlog

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// inspect returns the time since the last write to c, and whether the client has closed it.
func inspect(c net.Conn) (wait time.Duration, closed bool) {
	control(c, func(fd int) {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			wait = time.Duration(info.Last_data_sent) * time.Millisecond // counts from the handshake until the first write
			closed = info.State == unix.BPF_TCP_CLOSE_WAIT || info.State == unix.BPF_TCP_CLOSE
		}
	})
	return wait, closed
}

// WasReset reports whether the peer has reset c. Input that waits in the kernel can still be read after that.
func WasReset(c net.Conn) (reset bool) {
	control(c, func(fd int) {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		reset = err == nil && info.State == unix.BPF_TCP_CLOSE
	})
	return reset
}
