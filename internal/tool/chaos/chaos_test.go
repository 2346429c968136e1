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

	"charm.land/lipgloss/v2"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/supervisor"
	"github.com/quipudb/quipu/internal/testutil/memstore"
	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/tool/workload"
)

// startServerAndClient starts an HTTP server with an in-memory store and returns a client for it.
func startServerAndClient(t *testing.T) *client.Client {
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

// TestCheck checks that tenant.check reports lost, duplicated and unexpected writes, and tolerates
// unknown outcomes. Each case starts with one acknowledged add and one acknowledged item.
func TestCheck(t *testing.T) {
	for name, c := range map[string]struct {
		clientOnly func(*tenant) // records writes that the server never applies
		serverOnly client.Op     // is applied without being recorded
		want       string
	}{
		"exact":           {},
		"unknown outcome": {clientOnly: func(tn *tenant) { tn.adds[0].sent++; tn.items[0].sent++ }},
		"lost add": {
			clientOnly: func(tn *tenant) { tn.adds[0] = tally{sent: 2, acknowledged: 2} },
			want:       "hits/0 of blog is 1, with 2 sent and 2 acknowledged",
		},
		"lost item": {
			clientOnly: func(tn *tenant) { tn.items[0] = tally{sent: 1, acknowledged: 1} },
			want:       "visitor-00000 of blog was acknowledged but is missing",
		},
		"duplicated add": {
			serverOnly: client.Op{Kind: client.KindAdd, Name: "hits/0", Value: quipu.Int(1)},
			want:       "hits/0 of blog is 2, with 1 sent and 1 acknowledged",
		},
		"unsent item": {
			serverOnly: client.Op{Kind: client.KindAddItem, Name: setName, Member: "visitor-00002"},
			want:       "visitor-00002 of blog was never sent",
		},
		"item outside the workload": {
			serverOnly: client.Op{Kind: client.KindAddItem, Name: setName, Member: "x"},
			want:       "x of blog was never sent",
		},
		"counter outside the workload": {
			serverOnly: client.Op{Kind: client.KindAdd, Name: "x", Value: quipu.Int(1)},
			want:       "x of blog was never sent",
		},
	} {
		t.Run(name, func(t *testing.T) {
			apiClient := startServerAndClient(t)
			blog, err := newTenant("blog", apiClient, apiClient) // one client both writes and reads
			if err != nil {
				t.Fatal(err)
			}
			send := func(op client.Op) error {
				_, err := blog.writer.Do(t.Context(), op)
				return err
			}
			for _, err := range []error{
				blog.track(&blog.adds[0], func() error {
					return send(client.Op{Kind: client.KindAdd, Name: counterName(0), Value: quipu.Int(1)})
				}),
				blog.track(&blog.items[1], func() error {
					return send(client.Op{Kind: client.KindAddItem, Name: setName, Member: itemName(1)})
				}),
			} {
				if err != nil {
					t.Fatal(err)
				}
			}
			if c.clientOnly != nil {
				c.clientOnly(blog)
			}
			if c.serverOnly.Name != "" {
				if err := send(c.serverOnly); err != nil {
					t.Fatal(err)
				}
			}
			_, mismatches, err := blog.check(t.Context(), apiClient)
			if got := strings.Join(mismatches, "\n"); got != c.want || err != nil {
				t.Errorf("got %q, %v, want %q", got, err, c.want)
			}
		})
	}
}

// TestLoad checks that adds and items are counted exactly once although responses are dropped.
func TestLoad(t *testing.T) {
	apiClient := startServerAndClient(t)
	addrs := []string{strings.TrimPrefix(apiClient.Servers()[0], "http://")}
	const dropPercent = 20
	l, err := newLoad(0 /* rate */, dropPercent, addrs, addrs) // writes and reads go to the same server
	if err != nil {
		t.Fatal(err)
	}
	defer l.close()
	// Canceling loadCtx stops new writes, but lets those in flight finish.
	loadCtx, stopLoad := context.WithCancel(t.Context())
	// Each writer waits for its response. At a fixed rate, they could overload the server on a slow machine.
	writers := make([]workload.Client, 16)
	for i := range writers {
		writers[i].Send = func() (int, error) { return l.write(t.Context()) }
	}
	l.generator = workload.Start(loadCtx, workload.Config{}, writers)
	poll.Until(t, "200 writes", func() bool { return l.sample().Sent >= 200 })
	stopLoad()
	l.generator.Wait()
	if m := l.sample(); m.Acknowledged != m.Sent || m.Dropped == 0 || m.Retries < m.Dropped {
		t.Errorf("got %+v, want all writes acknowledged, some responses dropped, and a retry for each drop", m)
	}
	for _, tenant := range l.tenants {
		totals, mismatches, err := tenant.check(t.Context(), apiClient)
		if len(mismatches) > 0 || err != nil || totals.Counters == 0 || totals.Items == 0 {
			t.Errorf("got %+v, %q, %v, want nonzero totals and no mismatches", totals, mismatches, err)
		}
	}
}

// TestConclusion checks that a simulation fails if most of its writes did, although no count is wrong.
func TestConclusion(t *testing.T) {
	const writes = 10
	for _, c := range []struct {
		failed  int
		want    string
		wantErr bool
	}{
		{0, "counts are exact on every node", false},
		{5, "counts are within bounds on every node; 5 writes have an unknown outcome", false},
		{6, "INCONCLUSIVE only 4 of 10 writes were acknowledged", true},
		{10, "INCONCLUSIVE only 0 of 10 writes were acknowledged", true},
	} {
		t.Run(fmt.Sprint(c.failed, " failed"), func(t *testing.T) {
			addrs := []string{strings.TrimPrefix(startServerAndClient(t).Servers()[0], "http://")}
			l, err := newLoad(0 /* rate */, 0 /* dropPercent */, addrs, addrs)
			if err != nil {
				t.Fatal(err)
			}
			defer l.close()
			canceled, cancel := context.WithCancel(t.Context())
			cancel()
			writers := make([]workload.Client, writes)
			for i := range writers {
				ctx := t.Context()
				if i < c.failed {
					ctx = canceled
				}
				writers[i].Send = func() (int, error) { return l.write(ctx) }
			}
			l.generator = workload.Start(canceled, workload.Config{}, writers) // each writer sends once
			l.generator.Wait()

			s := &simulation{load: l, cluster: supervisor.Config{Nodes: []supervisor.Program{{Name: "n1", HTTP: addrs[0]}}}}
			report, err := s.verify(t.Context())
			if (err != nil) != c.wantErr || !strings.HasSuffix(fmt.Sprint(report), "\n"+c.want+"\n") {
				t.Errorf("got error %v and report\n%v\nwant error %v and the conclusion %q", err, report, c.wantErr, c.want)
			}
		})
	}
}

// TestPeerNetwork checks that a partition blocks existing and new connections to and from the
// isolated node, leaves other connections intact, and can be healed. The nodes are echo servers.
func TestPeerNetwork(t *testing.T) {
	network := newPeerNetwork()
	defer network.close()
	proxyAddrs := make(map[string]string)
	for _, node := range []string{"n1", "n2", "n3"} {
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
		if proxyAddrs[node], err = network.addNode(node, l.Addr().String()); err != nil {
			t.Fatal(err)
		}
	}
	dial := func(node string) net.Conn {
		t.Helper()
		conn, err := net.Dial("tcp", proxyAddrs[node])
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
	expect := func(description string, conn net.Conn, want bool) {
		t.Helper()
		if got := echoes(conn); got != want {
			t.Errorf("%s: got echo %v, want %v", description, got, want)
		}
	}

	expect("before the partition", old["n1"], true)
	expect("before the partition", old["n2"], true)

	// The proxies identify the dialing node by its PID, and this process dials every connection.
	// Isolate n1 under a different PID, so that this process acts as one of its peers.
	network.isolate("n1", os.Getppid())
	expect("existing connection to the isolated node", old["n1"], false)
	expect("new connection to the isolated node", dial("n1"), false)
	expect("existing connection between other nodes", old["n2"], true)
	expect("new connection between other nodes", dial("n2"), true)

	// From here on, this process acts as the isolated node.
	network.isolate("n3", os.Getpid())
	expect("existing connection from the isolated node", old["n2"], false)
	expect("new connection from the isolated node", dial("n2"), false)

	network.heal()
	expect("healed", dial("n1"), true)
	expect("healed", dial("n2"), true)
}

// TestDraw checks that the live view fits the terminal, even with many long events.
func TestDraw(t *testing.T) {
	snap := snapshot{Phase: phaseLoad, Tenants: make([]tenantTotals, 3), Rates: make([]int, maxRates)}
	for i := range clusterSize {
		snap.Nodes = append(snap.Nodes, nodeStatus{
			Name: fmt.Sprintf("n%d", i+1), Role: "leader", State: "ready", Fault: "partitioned",
		})
	}
	for i := range snap.Rates {
		snap.Rates[i] = i
	}
	for range 50 {
		snap.Events = append(snap.Events, event{Kind: eventFault, Text: strings.Repeat("long ", 40)})
	}
	for _, size := range []struct{ width, height int }{{0, 0}, {1, 1}, {20, 10}, {80, 24}, {200, 60}} {
		text := liveView{snap: snap, width: size.width, height: size.height}.draw()
		width, height := lipgloss.Size(text)
		if width > max(1, size.width) || height > max(1, size.height) {
			t.Errorf("got a view of %d × %d, want at most %d × %d", width, height, size.width, size.height)
		}
		if size.height >= 24 &&
			(height != size.height || !strings.Contains(text, "quipu simulate") || !strings.Contains(text, "ctrl+c")) {
			t.Errorf("%d × %d: got\n%s\nwant the full height, with title and key help", size.width, size.height, text)
		}
	}
}
