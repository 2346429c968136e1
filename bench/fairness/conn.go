package main

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/quipudb/quipu"
)

// conn is one connection of a tenant. The implementations encode and scan messages by hand, so that the
// load generator leaves the CPU to the servers.
type conn interface {
	// add adds 1 to n counters in one batch, and records the outcomes in the tenant. name appends the
	// name of counter i to dst.
	add(n int, name func(dst []byte, i int) []byte) error
	get(name string) error
	close()
}

func dial(protocol string, t *tenant, withIDs bool) (conn, error) {
	var ids *quipu.IDSource
	if withIDs {
		ids = quipu.NewIDSource(time.Now)
	}
	if protocol == "http" {
		return &httpConn{tenant: t, ids: ids, client: http.Client{Transport: new(http.Transport)}}, nil
	}
	nc, err := net.Dial("tcp", t.node.RESP)
	if err != nil {
		return nil, err
	}
	c := &respConn{tenant: t, ids: ids, nc: nc, in: bufio.NewReaderSize(nc, 64<<10)}
	fmt.Fprintf(nc, "SELECT %s\r\n", t.name)
	if line, err := c.in.ReadString('\n'); line != "+OK\r\n" {
		return nil, errors.Join(fmt.Errorf("SELECT: got %q", line), err, nc.Close())
	}
	return c, nil
}

type httpConn struct {
	tenant *tenant
	ids    *quipu.IDSource // nil for adds without request IDs
	client http.Client
	out    []byte
	in     bytes.Buffer
}

func (c *httpConn) add(n int, name func([]byte, int) []byte) error {
	c.out = append(c.out[:0], '[')
	for i := range n {
		c.out = append(append(c.out, `{"op":"add","tenant":"`...), c.tenant.name...)
		c.out = append(name(append(c.out, `","name":"`...), i), `"},`...)
	}
	c.out[len(c.out)-1] = ']'
	req, err := http.NewRequest(http.MethodPost, "http://"+c.tenant.node.HTTP+"/v1/batch", bytes.NewReader(c.out))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	if c.ids != nil {
		req.Header.Set("Idempotency-Key", c.ids.Next().String())
	}
	resp, err := c.client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	c.in.Reset()
	if _, err := c.in.ReadFrom(resp.Body); err != nil {
		return err
	}
	switch resp.StatusCode {
	case http.StatusOK:
		applied := bytes.Count(c.in.Bytes(), []byte(`{"outcome":"applied"`))
		c.tenant.applied.Add(int64(applied))
		c.tenant.rejected.Add(int64(n - applied))
	case http.StatusTooManyRequests, http.StatusServiceUnavailable:
		c.tenant.rejected.Add(int64(n))
	case http.StatusGatewayTimeout:
		c.tenant.unknown.Add(int64(n))
	default:
		return fmt.Errorf("batch: %s: %.200s", resp.Status, c.in.Bytes())
	}
	return nil
}

func (c *httpConn) get(name string) error {
	resp, err := c.client.Get("http://" + c.tenant.node.HTTP + "/v1/tenants/" + c.tenant.name + "/counters/" + name)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("get: %s", resp.Status)
	}
	_, err = io.Copy(io.Discard, resp.Body)
	return err
}

func (c *httpConn) close() { c.client.CloseIdleConnections() }

type respConn struct {
	tenant *tenant
	ids    *quipu.IDSource // nil for adds without request IDs
	nc     net.Conn
	in     *bufio.Reader
	out    []byte
}

func (c *respConn) add(n int, name func([]byte, int) []byte) error {
	c.out = c.out[:0]
	for i := range n {
		if c.ids != nil {
			c.out = append(append(append(c.out, "QUIPU.ONCE "...), c.ids.Next().String()...), ' ')
		}
		c.out = append(name(append(c.out, "INCR "...), i), "\r\n"...)
	}
	if _, err := c.nc.Write(c.out); err != nil { // the server buffers the replies to one batch
		return err
	}
	var applied, rejected, unknown int64
	for range n {
		switch line, err := c.in.ReadSlice('\n'); {
		case err != nil:
			return err
		case line[0] == ':':
			applied++
		case bytes.HasPrefix(line, []byte("-BUSY")), bytes.HasPrefix(line, []byte("-TRYAGAIN")):
			rejected++
		case bytes.HasPrefix(line, []byte("-UNKNOWN")):
			unknown++
		default:
			return fmt.Errorf("INCR: got %q", line)
		}
	}
	c.tenant.applied.Add(applied)
	c.tenant.rejected.Add(rejected)
	c.tenant.unknown.Add(unknown)
	return nil
}

func (c *respConn) get(name string) error {
	fmt.Fprintf(c.nc, "GET %s\r\n", name)
	if line, err := c.in.ReadString('\n'); err != nil || line[0] != '$' || line[1] == '-' {
		return errors.Join(fmt.Errorf("GET: got %q", line), err)
	}
	_, err := c.in.ReadString('\n')
	return err
}

func (c *respConn) close() { c.nc.Close() }
