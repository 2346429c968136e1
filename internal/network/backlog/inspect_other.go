//go:build !linux

package backlog

import (
	"net"
	"time"
)

func inspect(net.Conn) (wait time.Duration, closed bool) { return 0, false }

// WasReset always returns false on this system.
func WasReset(net.Conn) bool { return false }
