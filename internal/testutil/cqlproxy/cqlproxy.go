// Package cqlproxy is a fault-injecting proxy for Cassandra's native protocol. It can drop or delay a request,
// or drop its response. The client gets a write timeout in each case, and so cannot distinguish them.
//
// The proxy implements only version 4 of the protocol. It rejects version 5, which adds a framing layer, so
// that drivers fall back to version 4.
package cqlproxy

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"time"
)

// Fault is the failure to inject into a request.
type Fault int

// The faults. With each fault except None, the client gets an error.
const (
	None        Fault = iota
	LoseRequest       // drop the request
	LoseAnswer        // execute the request, and drop the response
	Late              // hold the request until Deliver is called
	Contend           // drop the request, and report contention with another transaction
)

// Proxy is a proxy for one server.
type Proxy struct {
	server   string
	listener net.Listener
	fault    func(statements []string) Fault
	wg       sync.WaitGroup

	mu       sync.Mutex
	conns    map[net.Conn]bool // nil when closed
	prepared map[string]string // statements by ID
	delayed  []message
}

// Start starts a proxy for the server at the given address. It calls fault with the statements of each
// request, concurrently for different connections.
func Start(server string, fault func(statements []string) Fault) (*Proxy, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	p := &Proxy{
		server:   server,
		listener: listener,
		fault:    fault,
		conns:    make(map[net.Conn]bool),
		prepared: make(map[string]string),
	}
	p.wg.Go(p.accept)
	return p, nil
}

// Addr returns the address on which the proxy listens.
func (p *Proxy) Addr() string { return p.listener.Addr().String() }

// Close closes the listener and all connections.
func (p *Proxy) Close() {
	p.listener.Close()
	p.mu.Lock()
	for conn := range p.conns {
		conn.Close()
	}
	p.conns = nil
	p.mu.Unlock()
	p.wg.Wait()
}

// track registers conn for Close. If the proxy is closed, it closes conn and returns false.
func (p *Proxy) track(conn net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.conns == nil {
		conn.Close()
		return false
	}
	p.conns[conn] = true
	return true
}

func (p *Proxy) untrack(conn net.Conn) {
	conn.Close()
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.conns, conn)
}

func (p *Proxy) accept() {
	for {
		client, err := p.listener.Accept()
		if err != nil {
			return
		}
		if !p.track(client) {
			return
		}
		p.wg.Go(func() {
			defer p.untrack(client)
			server, err := net.Dial("tcp", p.server)
			if err != nil || !p.track(server) {
				return
			}
			defer p.untrack(server)
			c := &conn{
				proxy:     p,
				client:    client,
				server:    server,
				lost:      make(map[uint16]string),
				preparing: make(map[uint16]string),
			}
			p.wg.Go(func() {
				defer client.Close()
				c.forwardResponses()
			})
			c.forwardRequests()
		})
	}
}

// conn is a client connection and its connection to the server.
type conn struct {
	proxy          *Proxy
	client, server net.Conn

	writeMu   sync.Mutex // serializes writes to the client
	mu        sync.Mutex
	lost      map[uint16]string // write types of the requests whose responses will be dropped, by stream
	preparing map[uint16]string // statements, by stream
}

func (c *conn) forwardRequests() {
	for r := bufio.NewReader(c.client); ; {
		m, err := readMessage(r)
		if err != nil {
			return
		}
		if m.version() > 4 {
			c.respond(rejectVersion(m))
			continue
		}
		statements, err := c.proxy.statements(m)
		if err != nil {
			c.respond(protocolError(m, err.Error()))
			continue
		}
		fault := None
		switch {
		case m.opcode() == opPrepare:
			c.mu.Lock()
			c.preparing[m.stream()] = statements[0]
			c.mu.Unlock()
		case len(statements) > 0:
			fault = c.proxy.fault(statements)
		}
		writeType := "SIMPLE"
		if strings.Contains(strings.Join(statements, ";"), " IF ") {
			writeType = "CAS"
		}
		switch fault {
		case Contend:
			c.respond(contention(m.stream()))
			continue
		case LoseRequest:
			c.respond(writeTimeout(m.stream(), writeType))
			continue
		case Late:
			c.proxy.mu.Lock()
			c.proxy.delayed = append(c.proxy.delayed, m)
			c.proxy.mu.Unlock()
			c.respond(writeTimeout(m.stream(), writeType))
			continue
		case LoseAnswer:
			c.mu.Lock()
			c.lost[m.stream()] = writeType
			c.mu.Unlock()
		}
		if _, err := c.server.Write(m); err != nil {
			return
		}
	}
}

func (c *conn) forwardResponses() {
	for r := bufio.NewReader(c.server); ; {
		m, err := readMessage(r)
		if err != nil {
			return
		}
		c.mu.Lock()
		statement, preparing := c.preparing[m.stream()]
		delete(c.preparing, m.stream())
		writeType, lost := c.lost[m.stream()]
		delete(c.lost, m.stream())
		c.mu.Unlock()
		if preparing {
			c.proxy.recordPrepared(m, statement)
		}
		if lost {
			m = writeTimeout(m.stream(), writeType)
		}
		if c.respond(m) != nil {
			return
		}
	}
}

func (c *conn) respond(m message) error {
	c.writeMu.Lock()
	defer c.writeMu.Unlock()
	_, err := c.client.Write(m)
	return err
}

// Deliver sends the delayed requests to the server, and waits for their responses.
func (p *Proxy) Deliver() error {
	p.mu.Lock()
	delayed := p.delayed
	p.delayed = nil
	p.mu.Unlock()
	server, err := net.DialTimeout("tcp", p.server, 10*time.Second)
	if err != nil {
		return err
	}
	defer server.Close()
	r := bufio.NewReader(server)
	for _, m := range append([]message{startup()}, delayed...) {
		if _, err := server.Write(m); err != nil {
			return err
		}
		response, err := readMessage(r)
		if err != nil {
			return err
		}
		if response.opcode() == opError {
			return fmt.Errorf("delayed request failed: %q", response.body())
		}
	}
	return nil
}

// recordPrepared stores the statement under the ID in the server's response m.
func (p *Proxy) recordPrepared(m message, statement string) {
	b := body{rest: m.body()}
	if m[1]&flagWarning != 0 {
		for n := b.short(); n > 0 && b.err == nil; n-- {
			b.shortBytes()
		}
	}
	if m.opcode() != opResult || b.int() != resultPrepared {
		return
	}
	if id := b.shortBytes(); b.err == nil {
		p.mu.Lock()
		p.prepared[string(id)] = statement
		p.mu.Unlock()
	}
}

var errUnprepared = errors.New("statement was not prepared through this proxy")

// statements returns the statements of a request, if it has any.
func (p *Proxy) statements(m message) ([]string, error) {
	b := body{rest: m.body()}
	byID := func(id []byte) string {
		p.mu.Lock()
		defer p.mu.Unlock()
		statement, ok := p.prepared[string(id)]
		if !ok && b.err == nil {
			b.err = errUnprepared
		}
		return statement
	}
	var all []string
	switch m.opcode() {
	case opQuery, opPrepare:
		all = append(all, string(b.longBytes()))
	case opExecute:
		all = append(all, byID(b.shortBytes()))
	case opBatch:
		b.take(1) // batch type
		for n := b.short(); n > 0 && b.err == nil; n-- {
			if prepared := b.take(1); b.err == nil && prepared[0] == 0 {
				all = append(all, string(b.longBytes()))
			} else {
				all = append(all, byID(b.shortBytes()))
			}
			for values := b.short(); values > 0 && b.err == nil; values-- {
				b.longBytes()
			}
		}
	}
	return all, b.err
}

const (
	opError   = 0x00
	opStartup = 0x01
	opQuery   = 0x07
	opResult  = 0x08
	opPrepare = 0x09
	opExecute = 0x0A
	opBatch   = 0x0D

	flagWarning    = 0x08 // the body begins with a list of warnings
	resultPrepared = 4

	codeProtocol     = 0x000A
	codeWriteTimeout = 0x1100
	codeCASUnknown   = 0x1700

	headerBytes  = 9
	maxBodyBytes = 256 << 20 // limit of the protocol
)

// message is a request or a response:
//
//	0        1       2        4        5           9
//	version | flags | stream | opcode | body length | body
//
// The version has its highest bit set in responses.
type message []byte

func (m message) version() byte  { return m[0] &^ 0x80 }
func (m message) stream() uint16 { return binary.BigEndian.Uint16(m[2:]) }
func (m message) opcode() byte   { return m[4] }
func (m message) body() []byte   { return m[headerBytes:] }

func readMessage(r io.Reader) (message, error) {
	header := make([]byte, headerBytes)
	if _, err := io.ReadFull(r, header); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(header[5:])
	if size > maxBodyBytes {
		return nil, fmt.Errorf("message body has %d bytes: the limit is %d", size, maxBodyBytes)
	}
	m := append(header, make([]byte, size)...)
	_, err := io.ReadFull(r, m[headerBytes:])
	return m, err
}

func newMessage(version byte, stream uint16, opcode byte, body []byte) message {
	m := message{version, 0}
	m = binary.BigEndian.AppendUint16(m, stream)
	m = append(m, opcode)
	m = binary.BigEndian.AppendUint32(m, uint32(len(body)))
	return append(m, body...)
}

func appendString(b []byte, s string) []byte {
	return append(binary.BigEndian.AppendUint16(b, uint16(len(s))), s...)
}

func startup() message {
	body := binary.BigEndian.AppendUint16(nil, 1)
	body = appendString(appendString(body, "CQL_VERSION"), "3.0.0")
	return newMessage(4, 0, opStartup, body)
}

func protocolError(m message, text string) message {
	body := appendString(binary.BigEndian.AppendUint32(nil, codeProtocol), text)
	return newMessage(m.version()|0x80, m.stream(), opError, body)
}

// rejectVersion returns the response of a server that is older than the client.
func rejectVersion(m message) message {
	text := fmt.Sprintf("Invalid or unsupported protocol version (%d); supported versions are (3/v3, 4/v4)", m.version())
	return protocolError(m, text)
}

func writeTimeout(stream uint16, writeType string) message {
	return newMessage(0x84, stream, opError, appendString(quorumError(codeWriteTimeout, "Operation timed out"), writeType))
}

// contention returns the error for a contended transaction, which Cassandra also sends for serial reads.
func contention(stream uint16) message {
	return newMessage(0x84, stream, opError, quorumError(codeCASUnknown, "CAS operation result is unknown"))
}

func quorumError(code uint32, text string) []byte {
	body := binary.BigEndian.AppendUint32(nil, code)
	body = appendString(body, text+" (by the test's proxy)")
	body = binary.BigEndian.AppendUint16(body, 4) // QUORUM
	body = binary.BigEndian.AppendUint32(body, 0) // received
	return binary.BigEndian.AppendUint32(body, 1) // needed
}

// body decodes a message body. After an error, its methods return zero values.
type body struct {
	rest []byte
	err  error
}

func (b *body) take(n int) []byte {
	if b.err == nil && n > len(b.rest) {
		b.err = io.ErrUnexpectedEOF
	}
	if b.err != nil {
		return nil
	}
	taken := b.rest[:n]
	b.rest = b.rest[n:]
	return taken
}

func (b *body) short() int {
	if n := b.take(2); n != nil {
		return int(binary.BigEndian.Uint16(n))
	}
	return 0
}

func (b *body) int() int {
	if n := b.take(4); n != nil {
		return int(int32(binary.BigEndian.Uint32(n)))
	}
	return 0
}

func (b *body) shortBytes() []byte { return b.take(b.short()) }

// longBytes reads a value with a 32-bit length. A negative length means null.
func (b *body) longBytes() []byte { return b.take(max(0, b.int())) }
