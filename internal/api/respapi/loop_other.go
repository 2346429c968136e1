//go:build !linux

package respapi

import (
	"errors"
	"net"
)

// eventLoop is a stub. Outside Linux, every connection is a portableConn.
type eventLoop struct{}

func newEventLoop(*Server) (*eventLoop, error) { return nil, errors.ErrUnsupported }

func (*eventLoop) adopt(net.Conn, int64) bool { return false }
func (*eventLoop) shutdown(bool)              {}
func (*eventLoop) run()                       {}
