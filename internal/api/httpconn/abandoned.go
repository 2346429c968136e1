package httpconn

import (
	"net/http"
	"time"

	"github.com/quipudb/quipu/internal/network/backlog"
)

// Abandoned reports whether the client of r has given up, and closed its connection. Only the goroutine of r's handler
// may call it.
//
// While a process is paused, the kernel still receives requests for it. A load balancer soon closes their connections,
// and retries on another node. If the process ran those requests when it resumes, it could undo a later write, for
// example by adding an item that has since been removed. The request's context does not prevent that: net/http cancels
// it from another goroutine, by which time the handler may have submitted the write.
func Abandoned(r *http.Request) bool {
	c := connOf(r)
	if c == nil {
		return false
	}
	// A request that follows the previous one this closely cannot have waited long. That saves a system call.
	const minPause = 100 * time.Millisecond
	previous := c.lastAsked
	c.lastAsked = time.Now()
	return c.lastAsked.Sub(previous) >= minPause && backlog.WasAbandoned(c.Conn)
}
