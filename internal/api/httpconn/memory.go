package httpconn

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/limit/budget"
)

// This file connects the server to the memory budget. A connection reserves memory for the header as it
// arrives. Handlers add to the reservation before they read a body or fetch a list. The reservation is
// released when the response has been sent.

// Estimates of memory use, in bytes.
const (
	connBytes = 24 << 10 // the goroutine stacks and buffers of net/http
	// headerFactor is the memory per byte of a header. Short lines cost the most, because each becomes a
	// map entry.
	headerFactor = 16
	// keptBytes is the reservation that an idle connection may keep, so that small requests take no lock.
	keptBytes = 8 << 10
)

// Config configures [Serve]. Only TLS is optional.
type Config struct {
	// Memory is the budget to which connections and requests are charged.
	Memory *budget.Budget
	// MaxConnections limits the open connections plus HTTP/2 streams.
	MaxConnections int
	// TLS, if not nil, is required of every connection.
	TLS *tls.Config
	// IsGRPC reports whether a request is a gRPC call. HTTP/2 serves only those.
	IsGRPC func(*http.Request) bool
	// RejectHTTP2 writes the error response to any other HTTP/2 request.
	RejectHTTP2 http.HandlerFunc
}

// Serve runs server on l, and returns the error of [http.Server.Serve]. It wraps the server's
// handler, and sets its protocols, header limit and hooks.
func Serve(server *http.Server, l net.Listener, cfg Config) error {
	enableHTTP2(server)
	server.Handler = withAccount(server.Handler, &cfg)
	server.DisableGeneralOptionsHandler = true        // withAccount must see every request
	server.MaxHeaderBytes = limit.HeaderBytes - 4<<10 // net/http allows an extra 4 KiB
	server.MaxHeaderValueCount = limit.HeaderBytes    // the size is the only limit
	server.ConnContext = func(ctx context.Context, nc net.Conn) context.Context {
		c := unwrapConn(nc)
		c.outer = nc
		return context.WithValue(ctx, connKey{}, c)
	}
	observe := server.ConnState
	server.ConnState = func(nc net.Conn, state http.ConnState) {
		if observe != nil {
			observe(nc, state)
		}
		switch state {
		case http.StateIdle:
			unwrapConn(nc).becameIdle()
		case http.StateClosed:
			unwrapConn(nc).closeAccounts()
		}
	}
	accounted := &listener{
		Listener: l, group: cfg.Memory.NewGroup(cfg.MaxConnections),
		connBytes: connBytes, bufferBytes: 4 << 10,
	}
	if cfg.TLS == nil {
		return server.Serve(scanningListener{listener: accounted})
	}
	accounted.requireTLS = true
	accounted.connBytes += budget.TLSBytes
	accounted.bufferBytes = limit.HeaderBytes
	// Browsers and other clients that offer both protocols must get HTTP/1.1, because HTTP/2 serves only gRPC.
	tlsConfig := cfg.TLS.Clone()
	tlsConfig.NextProtos = []string{"http/1.1", "h2"}
	return server.Serve(scanningListener{listener: accounted, tls: tlsConfig})
}

// withAccount prepares the account that next charges.
func withAccount(next http.Handler, cfg *Config) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c := connOf(r)
		if c.http2.Load() {
			c.serveStream(w, r, next, cfg)
			return
		}
		c.startRequest(r)
		defer c.account.Stalled() // net/http now sends the rest of the response and discards the rest of the body
		next.ServeHTTP(w, r)
	})
}

// listener opens an account for each connection. If that has to wait, further connections wait in the
// kernel's accept queue.
type listener struct {
	net.Listener
	group       *budget.Group
	connBytes   int
	bufferBytes int // how much of a header can be read ahead
	requireTLS  bool
}

func (l *listener) accept() (*conn, error) {
	for {
		nc, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		account, err := l.group.Open(l.connBytes, func() { nc.Close() })
		if err == nil {
			return &conn{
				Conn: nc, group: l.group, account: account, bufferBytes: l.bufferBytes, awaitsTLS: l.requireTLS,
			}, nil
		}
		nc.Close()
	}
}

// conn is a connection or an HTTP/2 stream, with an account for one request at a time.
type conn struct {
	net.Conn
	outer       io.Closer // what net/http serves: the conn itself, or TLS on top of it
	group       *budget.Group
	account     *budget.Account
	bufferBytes int
	awaitsTLS   bool // the next byte must start a TLS handshake
	http2       atomic.Bool
	state       atomic.Int32  // an http.ConnState, for pacedListener
	writing     chan struct{} // full during a Write; valid once http2 is true
	parent      *conn         // the connection of a stream, or nil
	frames      frameScanner  // used only by Read
	lastAsked   time.Time     // used only by Abandoned

	mu          sync.Mutex // net/http also reads on a background goroutine
	inRequest   bool       // the header is complete
	headerBytes int        // bytes that may belong to the current header
	readAhead   int        // bytes that may belong to the next header
	extraBytes  int        // the handler's part of the reservation

	// The streams of an HTTP/2 connection. Also guarded by mu.
	streams     int // that have their own account
	hasPending  bool
	closed      bool              // net/http may still be reading
	morePending []*budget.Account // for the pending streams after the first
}

type connKey struct{}

func connOf(r *http.Request) *conn {
	c, _ := r.Context().Value(connKey{}).(*conn)
	return c
}

// Read reserves memory for header bytes before net/http parses them.
func (c *conn) Read(p []byte) (int, error) {
	if c.http2.Load() {
		c.waitForWrite()
		return c.Conn.Read(p)
	}
	n, err := c.Conn.Read(p)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		c.closeUnlessInRequest()
	}
	if n == 0 {
		return n, err
	}
	if c.awaitsTLS {
		c.awaitsTLS = false
		if startsMethod(p[0]) {
			return 0, c.rejectPlainHTTP()
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.inRequest {
		c.readAhead += n
		return n, err
	}
	c.readAhead = n // the earlier bytes did not complete the header
	c.account.Stalled()
	c.headerBytes = min(c.headerBytes+n, limit.HeaderBytes)
	if c.account.Reserve(c.headerBytes*headerFactor) != nil {
		c.Conn.Close()
		return 0, net.ErrClosed
	}
	return n, err
}

// closeUnlessInRequest keeps net/http from answering a header that has timed out. It would parse the part of a line
// that it has, and send a 400, so the client would not retry a valid request. Even a fast client meets that if it
// first uses a pooled connection just as the timeout expires, because net/http reads the first header in two parts.
func (c *conn) closeUnlessInRequest() {
	c.mu.Lock()
	inRequest := c.inRequest
	c.mu.Unlock()
	if !inRequest {
		c.outer.Close()
	}
}

// CloseWrite lets net/http deliver an error response to a client that is still sending.
func (c *conn) CloseWrite() error {
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		return tcp.CloseWrite()
	}
	return nil
}

// startRequest lowers the reservation to that of the parsed header. Read could not distinguish the header
// from the start of the body.
func (c *conn) startRequest(r *http.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inRequest = true
	c.account.Working()
	if c.headerBytes*headerFactor > keptBytes {
		c.headerBytes = min(c.headerBytes, headerSize(r))
		c.account.Shrink(max(c.headerBytes*headerFactor, keptBytes))
	}
}

// headerSize returns the approximate size of r's header in bytes.
func headerSize(r *http.Request) int {
	n := len(r.Method) + len(r.RequestURI) + len(r.Host)
	for name, values := range r.Header {
		for _, value := range values {
			n += len(name) + len(": \r\n") + len(value)
		}
	}
	for name := range r.Trailer {
		n += len(name) + len(": \r\n")
	}
	return n
}

// closeAccounts handles http.StateClosed.
func (c *conn) closeAccounts() {
	c.account.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for _, account := range c.morePending {
		account.Close()
	}
}

// becameIdle handles http.StateIdle.
func (c *conn) becameIdle() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.inRequest {
		c.finishRequest()
	} else if !c.http2.Load() {
		c.startHTTP2() // only HTTP/2 is idle before its first request
	}
}

// finishRequest releases the request's memory. The last read may have included the start of the next
// header, which net/http parses without another read, so that part stays reserved. It requires c.mu.
func (c *conn) finishRequest() {
	c.inRequest, c.extraBytes = false, 0
	c.readAhead = min(c.readAhead, c.bufferBytes)
	c.headerBytes = c.readAhead
	c.account.Idle()
	c.account.Shrink(max(c.headerBytes*headerFactor, keptBytes))
	if c.account.Reserve(c.headerBytes*headerFactor) != nil {
		c.Conn.Close()
	}
}
