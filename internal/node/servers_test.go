package node

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/wire"
)

// TestProbesAreNotRequests checks that the node counters count client requests but not health checks or
// monitoring, and that the status includes the requests that have not been flushed yet.
func TestProbesAreNotRequests(t *testing.T) {
	n, err := New(t.Context(), Config{
		NodeName: "n", DataDir: t.TempDir(), HTTPAddr: "127.0.0.1:0", RESPAddr: "127.0.0.1:0",
	})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop(context.Background())
	if err := n.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	poll.Until(t, "the node to be ready", func() bool { return n.Ready() == nil })
	n.MarkNotReady() // a failed probe is not an error either

	probes := []string{"/health", "/livez", "/readyz", "/metrics", "/", "/v1/status", "/v1/nodes", "/v1/nodes/n/counters"}
	for _, path := range append(probes, "/v1/tenants") {
		response, err := http.Get("http://" + n.HTTPAddr() + path)
		if err != nil {
			t.Fatal(err)
		}
		io.Copy(io.Discard, response.Body)
		response.Body.Close()
	}
	http.DefaultClient.CloseIdleConnections()
	conn, err := net.Dial("tcp", n.RESPAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	replies := bufio.NewReader(conn)
	for _, command := range []string{"PING", "INCR a", "ping", "EXISTS a"} {
		io.WriteString(conn, command+"\r\n")
		if _, err := replies.ReadString('\n'); err != nil {
			t.Fatal(err)
		}
	}

	status := n.status(t.Context())
	if len(status.Counters) == 0 {
		t.Fatalf("got status %+v, want node counters", status)
	}
	got := make(map[string]wire.NodeCounter)
	for _, c := range status.Counters {
		got[c.Name] = c
		if c.Lifetime < int64(c.SinceStart) {
			t.Errorf("got %+v, want a lifetime total of at least the total since start", c)
		}
	}
	for name, want := range map[string]int64{"requests": 3, "errors/http_server": 0} {
		if got[name].Lifetime != want || got[name].SinceStart != uint64(want) {
			t.Errorf("got %+v, want %d for both totals of %s", got[name], want, name)
		}
	}
}

// TestStalledClientDoesNotFailStop checks that a node stops cleanly although a request body never arrives.
func TestStalledClientDoesNotFailStop(t *testing.T) {
	n, err := New(t.Context(), Config{
		NodeName: "n", DataDir: t.TempDir(), HTTPAddr: "127.0.0.1:0", RESPAddr: "127.0.0.1:0",
		Deadline: 100 * time.Millisecond,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop(context.Background())
	if err := n.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	conn, err := net.Dial("tcp", n.HTTPAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	io.WriteString(conn,
		"POST /v1/batch HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\nExpect: 100-continue\r\n\r\n")
	if line, err := bufio.NewReader(conn).ReadString('\n'); line != "HTTP/1.1 100 Continue\r\n" {
		t.Fatalf("got %q, %v; want the node to ask for the body", line, err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Second) // shorter than the time to send a request
	defer cancel()
	if err := n.Stop(ctx); err != nil {
		t.Error(err)
	}
}
