package node

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"os"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/api/respapi"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/limit/budget"
)

// startupServer serves the HTTP port while the node recovers its data directory or waits to join a
// cluster. It reports live but not ready, so that supervisors and load balancers can distinguish a
// slow start from a hung node.
type startupServer struct {
	server http.Server
	done   chan struct{}
	reason atomic.Value // the string with which /readyz fails
}

var errStarting = &quipu.Error{Code: quipu.CodeNotReady, Message: "the node is starting"}

// serveStartup starts a startupServer on l. It uses TLS unless tlsConfig is nil.
func serveStartup(l net.Listener, memory *budget.Budget, tlsConfig *tls.Config) *startupServer {
	s := &startupServer{done: make(chan struct{})}
	s.reason.Store(errStarting.Message)
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { w.Write([]byte("ok\n")) })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, s.reason.Load().(string), http.StatusServiceUnavailable)
	})
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) { httpapi.WriteError(w, r, errStarting) })
	handler := httpapi.RequireNoCluster(mux.ServeHTTP)
	s.server = http.Server{Handler: handler, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Second}
	s.server.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug) // failed handshakes
	s.server.SetKeepAlivesEnabled(false)
	go func() {
		defer close(s.done)
		// Serve always ends with an error.
		_ = httpapi.Serve(&s.server, borrowedListener{l}, memory, limit.OpenConnections(), tlsConfig)
	}()
	return s
}

// stop shuts the server down and leaves l open for the API server.
func (s *startupServer) stop(l net.Listener) {
	if d, ok := l.(deadliner); ok {
		d.SetDeadline(time.Now()) // interrupts Accept
		defer d.SetDeadline(time.Time{})
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = s.server.Shutdown(ctx) // a slow probe must not fail the start
	<-s.done
}

// rejectRESP rejects the connections to l until stop is called, which leaves l open for the RESP server. They
// would otherwise wait in the accept queue for as long as the node waits.
func rejectRESP(l net.Listener, tlsConfig *tls.Config) (stop func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		respapi.RejectWhileStarting(borrowedListener{l}, tlsConfig)
	}()
	return func() {
		d := l.(deadliner)
		d.SetDeadline(time.Now()) // interrupts Accept
		<-done
		d.SetDeadline(time.Time{})
	}
}

// reportWait makes /readyz say why the node is not starting. The startup server checks no tokens, so it
// gives details only if none are required.
func (n *Node) reportWait(summary, details string) {
	if n.cfg.Access.AuthFile != "" {
		details = "see its log"
	}
	n.startup.reason.Store(summary + ": " + details)
}

type deadliner interface{ SetDeadline(time.Time) error }

// borrowedListener ignores Close, so that the underlying listener outlives the server.
type borrowedListener struct{ net.Listener }

func (borrowedListener) Close() error { return nil }

// Accept reports an expired deadline as net.ErrClosed. Otherwise, http.Server would log the timeout
// and call Accept again.
func (l borrowedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = net.ErrClosed
	}
	return conn, err
}
