//go:build !linux

package peer

import (
	"net"
	"syscall"
	"time"
)

// Elsewhere the connection's goroutine writes.
func rawConn(net.Conn) syscall.RawConn { return nil }

func (o *outlet) tryWrite() bool { return false }

func (o *outlet) tryOnce(uintptr) bool { return true }

func tune(net.Conn, time.Duration) {}
