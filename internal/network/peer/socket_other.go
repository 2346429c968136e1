//go:build !linux

package peer

import (
	"net"
	"syscall"
	"time"
)

// rawConn returns nil on this platform, so the link's goroutine does all the writing.
func rawConn(net.Conn) syscall.RawConn { return nil }

func (w *frameWriter) writeFD(uintptr) bool { return true }

func tuneSocket(net.Conn, time.Duration) {}
