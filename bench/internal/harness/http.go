package harness

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"time"
)

// An HTTPConn sends one request at a time, and never retries. It uses its socket directly, like the
// client of the Redis protocol. An http.Client needs about as much CPU time as the server.
type HTTPConn struct {
	target   Target
	conn     net.Conn // nil if closed
	reader   bufio.Reader
	request  []byte
	response bytes.Buffer
}

// DialHTTP returns a connection, which is opened on first use and after a failure.
func (t Target) DialHTTP() *HTTPConn { return &HTTPConn{target: t} }

// Close closes the connection.
func (c *HTTPConn) Close() {
	if c.conn != nil {
		c.conn.Close()
		c.conn = nil
	}
}

// Do sends a request. header holds pairs of a name and a value. Any status other than 200 is an
// error. The response is valid until the next call.
func (c *HTTPConn) Do(method, path string, body []byte, header ...string) (response []byte, err error) {
	c.encode(method, path, body, header)
	resp, err := c.roundTrip()
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("%s %s%s: %w", method, c.target.HTTP, path, err)
	}
	if resp.Close {
		c.Close()
	}
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s %s%s: %s: %.300s", method, c.target.HTTP, path, resp.Status, &c.response)
	}
	return c.response.Bytes(), nil
}

func (c *HTTPConn) encode(method, path string, body []byte, header []string) {
	out := appendAll(c.request[:0], method, " ", path, " HTTP/1.1\r\nHost: ", c.target.HTTP, "\r\n")
	if !slices.Contains(header, "Content-Type") {
		out = append(out, "Content-Type: application/json\r\n"...)
	}
	if c.target.Token != "" {
		out = appendAll(out, "Authorization: Bearer ", c.target.Token, "\r\n")
	}
	for pair := range slices.Chunk(header, 2) {
		out = appendAll(out, pair[0], ": ", pair[1], "\r\n")
	}
	out = appendAll(out, "Content-Length: ", strconv.Itoa(len(body)), "\r\n\r\n")
	c.request = append(out, body...)
}

// roundTrip sends c.request, and reads the body of the response into c.response.
func (c *HTTPConn) roundTrip() (*http.Response, error) {
	if c.conn == nil {
		conn, err := c.dial()
		if err != nil {
			return nil, err
		}
		c.conn = conn
		c.reader.Reset(conn)
	}
	c.conn.SetDeadline(time.Now().Add(httpTimeout))
	if _, err := c.conn.Write(c.request); err != nil {
		return nil, err
	}
	resp, err := http.ReadResponse(&c.reader, nil)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	c.response.Reset()
	_, err = c.response.ReadFrom(resp.Body)
	return resp, err
}

const httpTimeout = 2 * time.Minute

func (c *HTTPConn) dial() (net.Conn, error) {
	dialer := &net.Dialer{Timeout: httpTimeout}
	if config := c.target.TLS(); config != nil {
		return tls.DialWithDialer(dialer, "tcp", c.target.HTTP, config)
	}
	return dialer.Dial("tcp", c.target.HTTP)
}
