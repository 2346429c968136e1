package chaos

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"charm.land/lipgloss/v2"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

func newServer(t *testing.T) *client.Client {
	t.Helper()
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{})})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	api, err := httpapi.New(httpapi.Config{Backend: p})
	if err != nil {
		t.Fatal(err)
	}
	s := httptest.NewServer(api.Handler())
	t.Cleanup(s.Close)
	c, err := client.New(client.Config{Servers: []string{s.URL}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.CloseIdle)
	return c
}

// TestCheck: every kind of wrong count is found, and nothing else.
func TestCheck(t *testing.T) {
	for name, c := range map[string]struct {
		known func(*tenant) // what the clients were told beside
		done  quipu.Op      // what the cluster did beside
		wrong string
	}{
		"right":           {},
		"unknown":         {known: func(t *tenant) { t.adds[0].sent++; t.items[0].sent++ }},
		"lost add":        {known: func(t *tenant) { t.adds[0] = tally{t.adds[0].sent + 1, t.adds[0].acknowledged + 1} }, wrong: "hits/0 of blog is 1: 2 were sent, 2 acknowledged"},
		"lost item":       {known: func(t *tenant) { t.items[0] = tally{1, 1} }, wrong: "visitor-00000 of blog is missing: it was acknowledged"},
		"doubled add":     {done: quipu.Op{Kind: quipu.KindAdd, Name: "hits/0", Value: 1}, wrong: "hits/0 of blog is 2: 1 were sent, 1 acknowledged"},
		"strange item":    {done: quipu.Op{Kind: quipu.KindAddItem, Name: set, Item: "visitor-00002"}, wrong: "visitor-00002 of blog was never sent"},
		"no item of ours": {done: quipu.Op{Kind: quipu.KindAddItem, Name: set, Item: "x"}, wrong: "x of blog was never sent"},
		"strange name":    {done: quipu.Op{Kind: quipu.KindAdd, Name: "x", Value: 1}, wrong: "x of blog was never sent"},
	} {
		t.Run(name, func(t *testing.T) {
			server := newServer(t)
			blog, err := newTenant("blog", server, server)
			if err != nil {
				t.Fatal(err)
			}
			send := func(op quipu.Op) error {
				_, err := blog.writer.Do(t.Context(), op)
				return err
			}
			for _, err := range []error{
				blog.keep(&blog.adds[0], func() error { return send(quipu.Op{Kind: quipu.KindAdd, Name: counterName(0), Value: 1}) }),
				blog.keep(&blog.items[1], func() error { return send(quipu.Op{Kind: quipu.KindAddItem, Name: set, Item: itemName(1)}) }),
			} {
				if err != nil {
					t.Fatal(err)
				}
			}
			if c.known != nil {
				c.known(blog)
			}
			if c.done.Name != "" {
				if err := send(c.done); err != nil {
					t.Fatal(err)
				}
			}
			_, wrong, err := blog.check(t.Context(), server)
			if got := strings.Join(wrong, "\n"); got != c.wrong || err != nil {
				t.Errorf("found %q, %v, want %q", got, err, c.wrong)
			}
		})
	}
}

// TestLoad: what is sent is what is counted, in writes of both kinds.
func TestLoad(t *testing.T) {
	server := newServer(t)
	addrs := []string{strings.TrimPrefix(server.Servers()[0], "http://")}
	l, err := newLoad(500, addrs, addrs)
	if err != nil {
		t.Fatal(err)
	}
	ends, end := context.WithCancel(t.Context())
	go func() {
		defer end()
		for l.figures().Acknowledged < 200 && t.Context().Err() == nil {
			time.Sleep(time.Millisecond)
		}
	}()
	l.run(t.Context(), ends)
	if f := l.figures(); f.Acknowledged != f.Sent {
		t.Errorf("%d sent, %d acknowledged", f.Sent, f.Acknowledged)
	}
	for _, tenant := range l.tenants {
		now, wrong, err := tenant.check(t.Context(), server)
		if len(wrong) > 0 || err != nil || now.Counters == 0 || now.Items == 0 {
			t.Errorf("%+v, %q, %v", now, wrong, err)
		}
	}
}

// TestRelays: a node that is cut off neither reaches the others nor is reached, the
// others reach each other, and all do again after it.
func TestRelays(t *testing.T) {
	r := newRelays()
	defer r.close()
	reach := make(map[string]string)
	for _, node := range []string{"n1", "n2"} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		go func() {
			for {
				conn, err := l.Accept()
				if err != nil {
					return
				}
				go io.Copy(conn, conn)
			}
		}()
		if reach[node], err = r.open(node, l.Addr().String()); err != nil {
			t.Fatal(err)
		}
	}
	dial := func(node string) net.Conn {
		t.Helper()
		conn, err := net.Dial("tcp", reach[node])
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		return conn
	}
	echoes := func(conn net.Conn) bool {
		fmt.Fprint(conn, "x")
		_, err := io.ReadFull(conn, make([]byte, 1))
		return err == nil
	}
	old := map[string]net.Conn{"n1": dial("n1"), "n2": dial("n2")}
	expect := func(when string, conn net.Conn, want bool) {
		t.Helper()
		if echoes(conn) != want {
			t.Errorf("%s: passed on is %v, want %v", when, !want, want)
		}
	}
	expect("before", old["n1"], true)
	expect("before", old["n2"], true)
	// The connections are those of this process, not of its parent.
	r.cutOff("n1", os.Getppid())
	expect("to the node cut off", old["n1"], false)
	expect("to the node cut off, new", dial("n1"), false)
	expect("between others", old["n2"], true)
	expect("between others, new", dial("n2"), true)
	// Here this process is the node that is cut off.
	r.cutOff("n3", os.Getpid())
	expect("from the node cut off", old["n2"], false)
	expect("from the node cut off, new", dial("n2"), false)
	r.heal()
	expect("healed", dial("n1"), true)
	expect("healed", dial("n2"), true)
}

// TestDraw: the live view never passes the terminal's edges, also with long events and
// many of them.
func TestDraw(t *testing.T) {
	now := Scene{Phase: Loaded, Tenants: make([]Tenant, 3), Rates: make([]int, mostRates)}
	for i := range nodes {
		now.Nodes = append(now.Nodes, Node{Name: fmt.Sprintf("n%d", i+1), Role: "leader", State: "ready", Harm: "cut off"})
	}
	for i := range now.Rates {
		now.Rates[i] = i
	}
	for range 50 {
		now.Events = append(now.Events, Event{Kind: Harm, Text: strings.Repeat("long ", 40)})
	}
	for _, size := range []struct{ width, height int }{{0, 0}, {1, 1}, {20, 10}, {80, 24}, {200, 60}} {
		text := live{now: now, width: size.width, height: size.height}.draw()
		width, height := lipgloss.Size(text)
		if width > max(1, size.width) || height > max(1, size.height) {
			t.Errorf("%d × %d on a terminal of %d × %d", width, height, size.width, size.height)
		}
		if size.height >= 24 && (height != size.height || !strings.Contains(text, "quipu simulate") || !strings.Contains(text, "ctrl+c")) {
			t.Errorf("%d × %d:\n%s", size.width, size.height, text)
		}
	}
}

func TestGrouped(t *testing.T) {
	for n, want := range map[int64]string{0: "0", 999: "999", 1000: "1,000", 1234567: "1,234,567", -999: "-999", -1000: "-1,000"} {
		if got := grouped(n); got != want {
			t.Errorf("%d is %q, want %q", n, got, want)
		}
	}
}
