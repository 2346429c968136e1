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

	"github.com/quipudb/quipu/internal/testutil/testcert"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const patience = 2 * time.Minute

// until waits for what has no event of its own.
func until(t testing.TB, what string, cond func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !cond(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("waited %v in vain: %s", patience, what)
		}
	}
}

func next[T any](t testing.TB, what string, from <-chan T) T {
	t.Helper()
	select {
	case v := <-from:
		return v
	case <-time.After(patience):
		t.Fatalf("waited %v in vain: %s", patience, what)
		panic("not reached")
	}
}

type letter struct {
	from    uint64
	kind    uint8
	payload []byte
}

// node is a Handler that says its id and keeps what it gets.
type node struct {
	*Transport
	id      uint64
	got     chan letter
	refused chan string

	mu      sync.Mutex
	greet   func(from uint64) error
	receive func(letter) // in place of got
	answer  func(context.Context, []byte) ([]byte, error)
}

func (n *node) Hello(uint64) []byte { return []byte(strconv.FormatUint(n.id, 10)) }

func (n *node) Greet(hello []byte) (uint64, error) {
	from, err := strconv.ParseUint(string(hello), 10, 64)
	if err != nil {
		return 0, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.greet != nil {
		err = n.greet(from)
	}
	return from, err
}

func (n *node) Refused(_ uint64, reason string) {
	select {
	case n.refused <- reason:
	default:
	}
}

func (n *node) Receive(from uint64, kind uint8, payload []byte, _ bool) {
	l := letter{from, kind, payload}
	if n.receive != nil {
		n.receive(l)
		return
	}
	n.got <- l
}

func (n *node) Answer(ctx context.Context, request []byte) ([]byte, error) {
	return n.answer(ctx, request)
}

func (n *node) setGreet(f func(uint64) error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.greet = f
}

// listen opens a node's port; the caller may still change how it behaves, then
// calls serve.
func listen(t testing.TB, id uint64, cfg Config) *node {
	t.Helper()
	if cfg.Listen == "" {
		cfg.Listen = "127.0.0.1:0"
	}
	tr, err := Listen(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { tr.Close() })
	return &node{Transport: tr, id: id, got: make(chan letter, 100_000), refused: make(chan string, 100)}
}

func (n *node) serve() *node {
	n.Serve(n)
	return n
}

// introduce makes all nodes peers of each other and waits for the connections.
func introduce(t testing.TB, nodes ...*node) {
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
		n.connected(t)
	}
}

func (n *node) connected(t testing.TB) {
	t.Helper()
	until(t, "connections of a node", func() bool {
		for _, s := range n.Stats() {
			if !s.Connected {
				return false
			}
		}
		return true
	})
}

func (n *node) say(to uint64, kind uint8, text string) {
	n.Send(to, kind, []byte(text))
	n.Flush()
}

// securities are the ways in which nodes prove themselves.
func securities(t testing.TB) map[string]Config {
	ca := testcert.NewAuthority(t)
	return map[string]Config{
		"loopback":      {},
		"token":         {Token: "a token of 16 bytes or more"},
		"TLS":           certified(t, ca),
		"TLS and token": func() Config { c := certified(t, ca); c.Token = "a token of 16 bytes or more"; return c }(),
	}
}

func TestThreeNodes(t *testing.T) {
	for name, cfg := range securities(t) {
		t.Run(name, func(t *testing.T) {
			var nodes []*node
			for id := range uint64(3) {
				nodes = append(nodes, listen(t, id+1, cfg).serve())
			}
			introduce(t, nodes...)
			for _, a := range nodes {
				for _, b := range nodes {
					if a == b {
						continue
					}
					a.say(b.id, uint8(a.id), "hello")
					l := next(t, "a message", b.got)
					if l.from != a.id || l.kind != uint8(a.id) || string(l.payload) != "hello" {
						t.Fatalf("node %d got %+v from node %d", b.id, l, a.id)
					}
				}
			}
			sent := func() bool { return nodes[0].Stats()[0].SentMessages+nodes[0].Stats()[1].SentMessages == 2 }
			until(t, "the count of what was sent", sent) // it may be counted later than it arrives
			for _, s := range nodes[0].Stats() {
				if s.SentMessages != 1 || s.ReceivedMessages != 1 || s.SentBytes != headerBytes+5 || s.ReceivedBytes != headerBytes+5 ||
					s.Dropped != 0 || !s.Connected || s.LastReceived.IsZero() || s.Since.IsZero() {
					t.Errorf("stats: %+v", s)
				}
			}
		})
	}
}

// TestOrder has many goroutines send and flush messages of all sizes: each
// arrives whole, and those of one goroutine in their order.
func TestOrder(t *testing.T) {
	const senders, each = 16, 200
	for name, cfg := range securities(t) {
		t.Run(name, func(t *testing.T) {
			a, b := listen(t, 1, cfg).serve(), listen(t, 2, cfg).serve()
			introduce(t, a, b)
			var wg sync.WaitGroup
			for s := range senders {
				wg.Go(func() {
					rng := rand.New(rand.NewPCG(1, uint64(s)))
					for i := range each {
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
			for range senders * each {
				l := next(t, "a message", b.got)
				i := binary.LittleEndian.Uint64(l.payload)
				if i != seen[l.kind] {
					t.Fatalf("sender %d: message %d came in place of %d", l.kind, i, seen[l.kind])
				}
				if rest := l.payload[8:]; !bytes.Equal(rest, bytes.Repeat([]byte{byte(i)}, len(rest))) {
					t.Fatalf("sender %d: message %d was changed", l.kind, i)
				}
				seen[l.kind]++
			}
			wg.Wait()
			until(t, "the count of what was sent", func() bool { return a.Stats()[0].SentMessages == senders*each })
			if s := a.Stats()[0]; s.Dropped != 0 {
				t.Errorf("stats: %+v", s)
			}
		})
	}
}

func TestLargestMessage(t *testing.T) {
	for name, cfg := range securities(t) {
		t.Run(name, func(t *testing.T) {
			a, b := listen(t, 1, cfg).serve(), listen(t, 2, cfg).serve()
			introduce(t, a, b)
			largest := bytes.Repeat([]byte("0123456789abcdef"), MaxMessageBytes/16)
			a.Send(2, 0, append(largest, 0)) // one above it is dropped
			a.Send(2, 1, largest)
			a.Send(2, 2, nil)
			a.Flush()
			if l := next(t, "the largest message", b.got); l.kind != 1 || !bytes.Equal(l.payload, largest) {
				t.Fatalf("got kind %d, %d bytes", l.kind, len(l.payload))
			}
			if l := next(t, "the message after it", b.got); l.kind != 2 || len(l.payload) != 0 {
				t.Fatalf("got kind %d, %d bytes", l.kind, len(l.payload))
			}
			if s := a.Stats()[0]; s.Dropped != 1 {
				t.Errorf("dropped %d", s.Dropped)
			}
		})
	}
}

func TestRestart(t *testing.T) {
	a, b := listen(t, 1, Config{}).serve(), listen(t, 2, Config{}).serve()
	introduce(t, a, b)
	for range 5 {
		addr := b.Addr()
		b.Close()
		until(t, "the end of the connection", func() bool { return !a.Stats()[0].Connected })
		a.say(2, 0, "to nobody")
		b = listen(t, 2, Config{Listen: addr}).serve()
		introduce(t, a, b)
		a.say(2, 1, "again")
		if l := next(t, "a message", b.got); l.kind != 1 {
			t.Fatalf("got %+v", l)
		}
		b.say(1, 1, "too")
		next(t, "a message", a.got)
	}
	if s := a.Stats()[0]; s.Dropped != 5 || s.SentMessages != 5 || s.Failure == "" {
		t.Errorf("stats: %+v", s)
	}
}

func TestPeersChange(t *testing.T) {
	a, b, c := listen(t, 1, Config{}).serve(), listen(t, 2, Config{}).serve(), listen(t, 2, Config{}).serve()
	introduce(t, a, b)
	b.say(1, 0, "x")
	next(t, "a message", a.got)

	// Node 2 has moved to another address.
	a.SetPeers(map[uint64]string{2: c.Addr()})
	a.connected(t)
	a.say(2, 0, "y")
	next(t, "a message at the new address", c.got)

	// It is no peer any more: both connections are closed.
	c.SetPeers(map[uint64]string{1: a.Addr()})
	c.connected(t)
	a.setGreet(func(uint64) error { return errors.New("removed") })
	a.SetPeers(nil)
	until(t, "the end of its connection", func() bool { return !c.Stats()[0].Connected })
	a.Send(2, 0, nil) // to nobody
	if reason := next(t, "a refusal", c.refused); reason != "removed" {
		t.Errorf("refused: %s", reason)
	}
}

func TestRefusedHello(t *testing.T) {
	a, b := listen(t, 1, Config{}).serve(), listen(t, 2, Config{})
	b.setGreet(func(from uint64) error { return fmt.Errorf("node %d was removed", from) })
	b.serve()
	a.SetPeers(map[uint64]string{2: b.Addr()})
	if reason := next(t, "a refusal", a.refused); reason != "node 1 was removed" {
		t.Fatalf("refused: %q", reason)
	}
	if s := a.Stats()[0]; s.Connected || s.Refusal != "node 1 was removed" {
		t.Errorf("stats: %+v", s)
	}
	b.setGreet(nil)
	a.connected(t)
}
