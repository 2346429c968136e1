package node

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/api/httpapi"
)

// starting answers on the address of HTTP while the node recovers its folder or
// waits to join a cluster: it lives, and is not ready. So a supervisor and a
// balancer can tell a slow start from a node that hangs.
type starting struct {
	server http.Server
	ended  chan struct{}
}

var errStarting = &quipu.Error{Code: quipu.CodeNotReady, Message: "the node is starting"}

func answerStarting(l net.Listener) *starting {
	s := &starting{ended: make(chan struct{})}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { w.Write([]byte("ok\n")) })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, errStarting.Message, http.StatusServiceUnavailable)
	})
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) { httpapi.Refuse(w, r, errStarting) })
	s.server = http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Second}
	s.server.SetKeepAlivesEnabled(false)
	go func() {
		defer close(s.ended)
		s.server.Serve(lent{l})
	}()
	return s
}

// stop ends the answers; the listener can be served by another server then.
func (s *starting) stop(l net.Listener) {
	if d, ok := l.(deadliner); ok {
		d.SetDeadline(time.Now()) // ends Accept
		defer d.SetDeadline(time.Time{})
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	s.server.Shutdown(ctx)
	<-s.ended
}

type deadliner interface{ SetDeadline(time.Time) error }

// lent is a listener that whoever serves it does not close.
type lent struct{ net.Listener }

func (lent) Close() error { return nil }

// Accept tells the end of the time as the listener's: a server would go on, and say so.
func (l lent) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = net.ErrClosed
	}
	return conn, err
}
