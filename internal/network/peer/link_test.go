package peer

import (
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/testutil/poll"
)

// TestHungPeer checks that if a peer stops reading, the sender does not block, drops messages and
// closes the connection. Delivery must resume when the peer recovers.
func TestHungPeer(t *testing.T) {
	for name, cfg := range authModes(t) {
		t.Run(name, func(t *testing.T) {
			cfg.QueueBytes, cfg.QueueMessages = 1<<20, 100
			cfg.WriteTimeout, cfg.HandshakeTimeout = 100*time.Millisecond, time.Second
			a, b := listen(t, 1, cfg).serve(), listen(t, 2, cfg)
			release := make(chan struct{})
			var once sync.Once
			defer once.Do(func() { close(release) })
			b.onReceive = func(msg delivery) {
				<-release
				select {
				case b.inbox <- msg:
				default:
				}
			}
			b.serve()
			connectAll(t, a, b)
			poll.Until(t, "the connection to close", func() bool {
				a.Send(2, 0, make([]byte, 100<<10))
				a.Flush()
				return !a.Stats()[0].Connected
			})
			// The queue may have been empty when the write timed out. Send until a message is dropped, either
			// because the link is down or because the next connection fills up too.
			poll.Until(t, "a message to be dropped", func() bool {
				a.Send(2, 0, make([]byte, 100<<10))
				a.Flush()
				return a.Stats()[0].Dropped > 0
			})
			once.Do(func() { close(release) })
			poll.Until(t, "delivery to resume", func() bool {
				a.sendAndFlush(2, 9, "again")
				select {
				case msg := <-b.inbox:
					return msg.kind == 9
				default:
					return false
				}
			})
		})
	}
}

// TestFullQueue checks that a full queue drops the newest messages. It numbers messages by their kind.
func TestFullQueue(t *testing.T) {
	cases := []struct {
		name           string
		cfg            Config
		size, capacity int
	}{
		{"messages", Config{QueueMessages: 10}, 0, 10},
		{"bytes", Config{QueueBytes: 10_000}, 1000, 10},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			a, b := listen(t, 1, c.cfg).serve(), listen(t, 2, Config{}).serve()
			connectAll(t, a, b)
			for i := range c.capacity + 3 { // the newest are dropped
				a.Send(2, uint8(i), make([]byte, c.size))
			}
			if s := a.Stats()[0]; s.Dropped != 3 {
				t.Errorf("got %d dropped messages, want 3", s.Dropped)
			}
			a.sendAndFlush(2, 99, "") // sent to the full queue, which is then flushed
			a.sendAndFlush(2, 100, "")
			for i := range c.capacity {
				if msg := await(t, "a message", b.inbox); int(msg.kind) != i {
					t.Fatalf("got message %d, want %d", msg.kind, i)
				}
			}
			for msg := await(t, "the last message", b.inbox); msg.kind != 100; msg = await(t, "the last message", b.inbox) {
				if c.name == "messages" || msg.kind != 99 { // message 99 is empty, so it fits within the byte limit
					t.Fatalf("got message %d, want 100", msg.kind)
				}
			}
		})
	}
}

// TestOutdatedHostName checks that a node reaches a peer whose name does not resolve, once that
// peer has connected to it. A rejection at the guessed address must not reach the handler.
func TestOutdatedHostName(t *testing.T) {
	a, b := listen(t, 1, configWithSecret()).serve(), listen(t, 2, configWithSecret())
	hellos := make(chan struct{}, 1)
	b.setOnHello(func(uint64) error {
		select {
		case hellos <- struct{}{}:
		default:
		}
		return errors.New("another cluster")
	})
	_, port, _ := net.SplitHostPort(b.serve().Addr())
	a.SetPeers(map[uint64]string{2: net.JoinHostPort("not..resolvable", port)}) // an empty label fails without a DNS query
	b.SetPeers(map[uint64]string{1: a.Addr()})
	await(t, "a hello", hellos)
	b.setOnHello(nil)
	a.waitConnected(t)
	a.sendAndFlush(2, 7, "")
	if msg := await(t, "a message", b.inbox); msg.kind != 7 || len(a.rejections) > 0 {
		t.Errorf("got message %d after %d rejections, want message 7 and no rejection", msg.kind, len(a.rejections))
	}
}

// TestCloseWhileBusy checks that nodes can close and restart while all nodes are sending.
func TestCloseWhileBusy(t *testing.T) {
	for name, cfg := range authModes(t) {
		t.Run(name, func(t *testing.T) {
			nodes := make([]*node, 3)
			peers := make(map[uint64]string)
			startNode := func(i int) {
				cfg := cfg
				cfg.Listen = peers[uint64(i+1)]
				n := listen(t, uint64(i+1), cfg)
				// Echo each message. Its kind is the number of echoes that remain.
				n.onReceive = func(msg delivery) {
					if msg.kind > 0 {
						n.Send(msg.from, msg.kind-1, msg.payload)
						n.Flush()
					}
				}
				nodes[i], peers[n.id] = n, n.Addr()
			}
			for i := range nodes {
				peers[uint64(i+1)] = reusableAddr(t)
				startNode(i)
			}
			for _, n := range nodes {
				n.SetPeers(peers)
				n.serve()
			}
			for round := range 6 {
				for _, n := range nodes {
					n.waitConnected(t)
				}
				var busy sync.WaitGroup
				for _, n := range nodes {
					for g := range 3 {
						busy.Go(func() {
							for i := range 100 {
								n.Send(uint64(i%3+1), 10, fmt.Appendf(nil, "%d", g))
								n.Flush()
							}
						})
					}
				}
				i := round % len(nodes)
				nodes[i].Close()
				busy.Wait()
				startNode(i)
				nodes[i].SetPeers(peers)
				nodes[i].serve()
			}
		})
	}
}

// BenchmarkRoundTrip bounces a message between two nodes in one process. Each node responds from its
// receiving goroutine.
func BenchmarkRoundTrip(b *testing.B) {
	for name, cfg := range authModes(b) {
		for _, size := range []int{64, 4096} {
			b.Run(fmt.Sprintf("with=%s/bytes=%d", name, size), func(b *testing.B) {
				nodes := []*node{listen(b, 1, cfg), listen(b, 2, cfg)}
				done, left := make(chan struct{}), 0
				for _, n := range nodes {
					n.onReceive = func(msg delivery) {
						if n.id == 1 {
							left--
							if left == 0 {
								done <- struct{}{}
								return
							}
						}
						n.Send(msg.from, 0, msg.payload)
						n.Flush()
					}
					n.serve()
				}
				connectAll(b, nodes...)
				left = b.N
				b.ResetTimer()
				nodes[0].Send(2, 0, make([]byte, size))
				nodes[0].Flush()
				<-done
				b.StopTimer()
				for _, n := range nodes {
					n.Close()
				}
			})
		}
	}
}
