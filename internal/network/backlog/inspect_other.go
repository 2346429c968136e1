//go:build !linux

package backlog

import (
	"net"
	"time"
)

func inspect(net.Conn) (wait time.Duration, closed bool) { return 0, false }

func isResetAndSilent(int, time.Duration) bool { return false }
