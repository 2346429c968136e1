package peer

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/quipudb/quipu/internal/network/freeport"
	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/testutil/testcert"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// await receives a value from ch, or fails the test after a timeout.
func await[T any](t testing.TB, description string, ch <-chan T) T {
	t.Helper()
	select {
	case v := <-ch:
		return v
	case <-time.After(poll.Timeout):
		t.Fatalf("timed out waiting for %s", description)
		panic("not reached")
	}
}

type delivery struct {
	from    uint64
	kind    uint8
	payload []byte
}

// node is a Transport with a test Handler. It uses its ID as the hello and records the messages it
// receives. The transport does not interpret a message's kind, so tests use it as an arbitrary label.
type node struct {
	*Transport
	id         uint64
	inbox      chan delivery
	rejections chan string

	mu        sync.Mutex
	onHello   func(from uint64) error
	onReceive func(delivery) // if set, messages go here instead of inbox
	onChange  func(from uint64, connected bool)
	onCall    func(context.Context, []byte) ([]byte, error)
}

func (n *node) Hello(uint64) []byte { return []byte(strconv.FormatUint(n.id, 10)) }

func (n *node) HandleHello(hello []byte) (uint64, error) {
	from, err := strconv.ParseUint(string(hello), 10, 64)
	if err != nil {
		return 0, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.onHello != nil {
		err = n.onHello(from)
	}
	return from, err
}

func (n *node) HelloRejected(_ uint64, reason string) {
	select {
	case n.rejections <- reason:
	default:
	}
}

func (n *node) ConnectionChanged(from uint64, connected bool) {
	if n.onChange != nil {
		n.onChange(from, connected)
	}
}

func (n *node) Receive(from uint64, kind uint8, payload []byte, _ bool) {
	msg := delivery{from, kind, payload}
	if n.onReceive != nil {
		n.onReceive(msg)
		return
	}
	n.inbox <- msg
}

func (n *node) HandleCall(ctx context.Context, request []byte) ([]byte, error) {
	return n.onCall(ctx, request)
}

func (n *node) setOnHello(f func(uint64) error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.onHello = f
}

// listen creates a node. The caller may set its hooks before calling serve.
func listen(t testing.TB, id uint64, cfg Config) *node {
	t.Helper()
	if cfg.Listen == "" {
		cfg.Listen = "127.0.0.1:0"
	}
	tr, err := Listen(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { tr.Close() })
	return &node{Transport: tr, id: id, inbox: make(chan delivery, 100_000), rejections: make(chan string, 100)}
}

// reusableAddr returns an address that stays free while its node restarts.
func reusableAddr(t testing.TB) string {
	t.Helper()
	addr, err := freeport.Addr()
	if err != nil {
		t.Fatal(err)
	}
	return addr
}

func (n *node) serve() *node {
	n.Serve(n)
	return n
}

// connectAll makes all nodes peers of each other and waits for the connections.
func connectAll(t testing.TB, nodes ...*node) {
	t.Helper()
	for _, n := range nodes {
		peers := make(map[uint64]string)
		for _, m := range nodes {
			if m != n {
				peers[m.id] = m.Addr()
			}
		}
		n.SetPeers(peers)
	}
	for _, n := range nodes {
		n.waitConnected(t)
	}
}

func (n *node) waitConnected(t testing.TB) {
	t.Helper()
	poll.Until(t, "all peers to connect", func() bool {
		for _, s := range n.Stats() {
			if !s.Connected {
				return false
			}
		}
		return true
	})
}

func (n *node) sendAndFlush(to uint64, kind uint8, text string) {
	n.Send(to, kind, []byte(text))
	n.Flush()
}

// authModes returns a Config for each authentication mode.
func authModes(t testing.TB) map[string]Config {
	return map[string]Config{
		"loopback":     {},
		"secret":       configWithSecret(),
		"certificates": configWithCert(t, testcert.NewAuthority(t)),
	}
}

func TestThreeNodes(t *testing.T) {
	for name, cfg := range authModes(t) {
		t.Run(name, func(t *testing.T) {
			var nodes []*node
			for id := range uint64(3) {
				nodes = append(nodes, listen(t, id+1, cfg).serve())
			}
			connectAll(t, nodes...)
			for _, a := range nodes {
				for _, b := range nodes {
					if a == b {
						continue
					}
					a.sendAndFlush(b.id, uint8(a.id), "hello")
					msg := await(t, "a message", b.inbox)
					if msg.from != a.id || msg.kind != uint8(a.id) || string(msg.payload) != "hello" {
						t.Fatalf("node %d: got %+v, want the message from node %d", b.id, msg, a.id)
					}
				}
			}
			sent := func() bool { return nodes[0].Stats()[0].SentMessages+nodes[0].Stats()[1].SentMessages == 2 }
			poll.Until(t, "SentMessages to update", sent) // a message may arrive before the sender counts it
			const frameBytes = uint64(headerBytes + len("hello"))
			for _, s := range nodes[0].Stats() {
				if s.SentMessages != 1 || s.ReceivedMessages != 1 || s.SentBytes != frameBytes || s.ReceivedBytes != frameBytes ||
					s.Dropped != 0 || !s.Connected || s.LastReceived.IsZero() || s.Since.IsZero() {
					t.Errorf("got %+v, want a connected peer with one message in each direction", s)
				}
			}
		})
	}
}

// TestOrder checks that messages of varied sizes from concurrent goroutines arrive intact and in each
// goroutine's order.
func TestOrder(t *testing.T) {
	const senders, perSender = 16, 200
	for name, cfg := range authModes(t) {
		t.Run(name, func(t *testing.T) {
			a, b := listen(t, 1, cfg).serve(), listen(t, 2, cfg).serve()
			connectAll(t, a, b)
			var wg sync.WaitGroup
			for s := range senders {
				wg.Go(func() {
					rng := rand.New(rand.NewPCG(1, uint64(s)))
					for i := range perSender {
						// The kind identifies the goroutine. The payload is the 8-byte index i, then filler.
						size := 8 + rng.IntN(200)
						if rng.IntN(50) == 0 {
							size = 8 + rng.IntN(300<<10)
						}
						p := bytes.Repeat([]byte{byte(i)}, size)
						binary.LittleEndian.PutUint64(p, uint64(i))
						a.Send(2, uint8(s), p)
						if rng.IntN(3) > 0 {
							a.Flush()
						}
					}
					a.Flush()
				})
			}
			var seen [senders]uint64
			for range senders * perSender {
				msg := await(t, "a message", b.inbox)
				i := binary.LittleEndian.Uint64(msg.payload)
				if i != seen[msg.kind] {
					t.Fatalf("sender %d: got message %d, want %d", msg.kind, i, seen[msg.kind])
				}
				if rest := msg.payload[8:]; !bytes.Equal(rest, bytes.Repeat([]byte{byte(i)}, len(rest))) {
					t.Fatalf("sender %d: message %d is corrupt", msg.kind, i)
				}
				seen[msg.kind]++
			}
			wg.Wait()
			poll.Until(t, "SentMessages to update", func() bool { return a.Stats()[0].SentMessages == senders*perSender })
			if s := a.Stats()[0]; s.Dropped != 0 {
				t.Errorf("got %d dropped messages, want 0", s.Dropped)
			}
		})
	}
}

// TestConnectionChanged checks that a peer's messages arrive between the two notifications.
func TestConnectionChanged(t *testing.T) {
	a, b := listen(t, 1, Config{}).serve(), listen(t, 2, Config{})
	events := make(chan string, 10)
	b.onChange = func(from uint64, connected bool) { events <- fmt.Sprint(from, " connected: ", connected) }
	b.onReceive = func(d delivery) { events <- string(d.payload) }
	connectAll(t, a, b.serve())
	a.Send(2, 0, []byte("message"))
	a.Close()
	for _, want := range []string{"1 connected: true", "message", "1 connected: false"} {
		if got := await(t, want, events); got != want {
			t.Fatalf("got event %q, want %q", got, want)
		}
	}
}

func TestLargestMessage(t *testing.T) {
	for name, cfg := range authModes(t) {
		t.Run(name, func(t *testing.T) {
			a, b := listen(t, 1, cfg).serve(), listen(t, 2, cfg).serve()
			connectAll(t, a, b)
			largest := bytes.Repeat([]byte("0123456789abcdef"), MaxMessageBytes/16)
			a.Send(2, 0, append(largest, 0)) // one byte over the limit, so it is dropped
			a.Send(2, 1, largest)
			a.Send(2, 2, nil)
			a.Flush()
			if msg := await(t, "the largest message", b.inbox); msg.kind != 1 || !bytes.Equal(msg.payload, largest) {
				t.Fatalf("got kind %d with %d bytes, want kind 1 with the %d bytes sent", msg.kind, len(msg.payload), len(largest))
			}
			if msg := await(t, "the empty message", b.inbox); msg.kind != 2 || len(msg.payload) != 0 {
				t.Fatalf("got kind %d with %d bytes, want kind 2 with 0 bytes", msg.kind, len(msg.payload))
			}
			if s := a.Stats()[0]; s.Dropped != 1 {
				t.Errorf("got %d dropped messages, want 1", s.Dropped)
			}
		})
	}
}

// TestRestart checks that a link reconnects to a restarted peer and drops messages while it is down.
func TestRestart(t *testing.T) {
	a, b := listen(t, 1, Config{}).serve(), listen(t, 2, Config{Listen: reusableAddr(t)}).serve()
	connectAll(t, a, b)
	for range 5 {
		addr := b.Addr()
		b.Close()
		poll.Until(t, "the connection to close", func() bool { return !a.Stats()[0].Connected })
		a.sendAndFlush(2, 0, "dropped")
		b = listen(t, 2, Config{Listen: addr}).serve()
		connectAll(t, a, b)
		a.sendAndFlush(2, 1, "again")
		if msg := await(t, "a message", b.inbox); msg.kind != 1 {
			t.Fatalf("got %+v, want kind 1", msg)
		}
		b.sendAndFlush(1, 1, "response")
		await(t, "a message", a.inbox)
	}
	poll.Until(t, "SentMessages to update", func() bool { return a.Stats()[0].SentMessages >= 5 })
	if s := a.Stats()[0]; s.Dropped != 5 || s.SentMessages != 5 || s.LastError == "" {
		t.Errorf("got %+v, want 5 dropped, 5 sent and a last error", s)
	}
}

func TestPeersChange(t *testing.T) {
	a, b, c := listen(t, 1, Config{}).serve(), listen(t, 2, Config{}).serve(), listen(t, 2, Config{}).serve()
	connectAll(t, a, b)
	b.sendAndFlush(1, 0, "x")
	await(t, "a message", a.inbox)

	// Node 2 has moved to another address. If it kept running at both, they would compete for one connection.
	b.Close()
	a.SetPeers(map[uint64]string{2: c.Addr()})
	a.waitConnected(t)
	a.sendAndFlush(2, 0, "y")
	await(t, "a message at the new address", c.inbox)

	// Removing node 2 closes the connections in both directions.
	c.SetPeers(map[uint64]string{1: a.Addr()})
	c.waitConnected(t)
	a.setOnHello(func(uint64) error { return errors.New("removed") })
	a.SetPeers(nil)
	poll.Until(t, "the connection to close", func() bool { return !c.Stats()[0].Connected })
	a.Send(2, 0, nil) // sending to an unknown peer is a no-op
	if reason := await(t, "a rejection", c.rejections); reason != "removed" {
		t.Errorf("got rejection %q, want %q", reason, "removed")
	}
}

func TestRejectedHello(t *testing.T) {
	a, b := listen(t, 1, Config{}).serve(), listen(t, 2, Config{})
	b.setOnHello(func(from uint64) error { return fmt.Errorf("node %d was removed", from) })
	b.serve()
	a.SetPeers(map[uint64]string{2: b.Addr()})
	const want = "node 1 was removed"
	if reason := await(t, "a rejection", a.rejections); reason != want {
		t.Fatalf("got rejection %q, want %q", reason, want)
	}
	if s := a.Stats()[0]; s.Connected || s.LastRejection != want {
		t.Errorf("got %+v, want a disconnected peer with rejection %q", s, want)
	}
	b.setOnHello(nil)
	a.waitConnected(t)
}
