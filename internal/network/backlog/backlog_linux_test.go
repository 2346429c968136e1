package backlog

import (
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/quipudb/quipu/internal/testutil/poll"
)

func TestListener(t *testing.T) {
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer tcp.Close()
	l := &Listener{Listener: tcp}
	full := queueLength(t, l)

	dial(t, l).Close()
	reset := dial(t, l)
	reset.SetLinger(0)
	reset.Close()
	patient := dial(t, l)
	time.Sleep(abandonedWait + 100*time.Millisecond) // the kernel has its own clock
	if !acceptsNext(t, l, patient) {
		t.Fatal("an abandoned connection was accepted")
	}
	if got := queueLength(t, l); got != shortLength {
		t.Errorf("after a long wait: the queue holds %d connections, want %d", got, shortLength)
	}

	poll.Until(t, "a half-closed connection to be accepted, and the queue to be restored", func() bool {
		halfClosed := dial(t, l)
		halfClosed.CloseWrite()
		next := dial(t, l)
		return acceptsNext(t, l, halfClosed) && acceptsNext(t, l, next) && queueLength(t, l) == full
	})

	l.HoldShort(true)
	acceptsNext(t, l, dial(t, l))
	if got := queueLength(t, l); got != shortLength {
		t.Errorf("after HoldShort: the queue holds %d connections, want %d", got, shortLength)
	}
}

func dial(t *testing.T, l *Listener) *net.TCPConn {
	t.Helper()
	c, err := net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// acceptsNext accepts a connection, and reports whether it is that of the client.
func acceptsNext(t *testing.T, l *Listener, client net.Conn) bool {
	t.Helper()
	c, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	return c.RemoteAddr().String() == client.LocalAddr().String()
}

func queueLength(t *testing.T, l *Listener) (length uint32) {
	t.Helper()
	control(l.Listener, func(fd int) {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		if err != nil {
			t.Fatal(err)
		}
		length = info.Sacked // the kernel reuses this field for listeners
	})
	return length
}
