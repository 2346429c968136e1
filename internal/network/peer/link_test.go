package peer

import (
	"fmt"
	"sync"
	"testing"
	"time"
)

// TestHungPeer has a peer that takes no messages: nobody is held, the queue is
// bounded, the connection is given up; and when the peer goes on, so do they.
func TestHungPeer(t *testing.T) {
	for name, cfg := range securities(t) {
		t.Run(name, func(t *testing.T) {
			cfg.QueueBytes, cfg.QueueMessages = 1<<20, 100
			cfg.WriteTimeout, cfg.HandshakeTimeout = 100*time.Millisecond, time.Second
			a, b := listen(t, 1, cfg).serve(), listen(t, 2, cfg)
			release := make(chan struct{})
			var once sync.Once
			defer once.Do(func() { close(release) })
			b.receive = func(l letter) {
				<-release
				select {
				case b.got <- l:
				default:
				}
			}
			b.serve()
			introduce(t, a, b)
			until(t, "the end of the connection", func() bool {
				a.Send(2, 0, make([]byte, 100<<10))
				a.Flush()
				return !a.Stats()[0].Connected
			})
			if s := a.Stats()[0]; s.Dropped == 0 {
				t.Errorf("nothing was dropped: %+v", s)
			}
			once.Do(func() { close(release) })
			until(t, "a message after it", func() bool {
				a.say(2, 9, "again")
				select {
				case l := <-b.got:
					return l.kind == 9
				default:
					return false
				}
			})
		})
	}
}

func TestFullQueue(t *testing.T) {
	cases := []struct {
		name       string
		cfg        Config
		size, kept int
	}{
		{"messages", Config{QueueMessages: 10}, 0, 10},
		{"bytes", Config{QueueBytes: 10_000}, 1000, 10},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			a, b := listen(t, 1, c.cfg).serve(), listen(t, 2, Config{}).serve()
			introduce(t, a, b)
			for i := range c.kept + 3 { // the newest are dropped
				a.Send(2, uint8(i), make([]byte, c.size))
			}
			if s := a.Stats()[0]; s.Dropped != 3 {
				t.Errorf("dropped %d", s.Dropped)
			}
			a.say(2, 99, "") // one more that is dropped, then all are written
			a.say(2, 100, "")
			for i := range c.kept {
				if l := next(t, "a message", b.got); int(l.kind) != i {
					t.Fatalf("message %d came in place of %d", l.kind, i)
				}
			}
			for l := next(t, "the last message", b.got); l.kind != 100; l = next(t, "the last message", b.got) {
				if c.name == "messages" || l.kind != 99 { // an empty one fits where bytes are full
					t.Fatalf("message %d came", l.kind)
				}
			}
		})
	}
}

// TestCloseWhileBusy closes nodes while all of them send to all, and starts
// them anew.
func TestCloseWhileBusy(t *testing.T) {
	for name, cfg := range securities(t) {
		t.Run(name, func(t *testing.T) {
			nodes := make([]*node, 3)
			peers := make(map[uint64]string)
			begin := func(i int) {
				cfg := cfg
				cfg.Listen = peers[uint64(i+1)]
				n := listen(t, uint64(i+1), cfg)
				n.receive = func(l letter) {
					if l.kind > 0 {
						n.Send(l.from, l.kind-1, l.payload)
						n.Flush()
					}
				}
				nodes[i], peers[n.id] = n, n.Addr()
			}
			for i := range nodes {
				begin(i)
			}
			for _, n := range nodes {
				n.SetPeers(peers)
				n.serve()
			}
			for round := range 6 {
				for _, n := range nodes {
					n.connected(t)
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
				begin(i)
				nodes[i].SetPeers(peers)
				nodes[i].serve()
			}
		})
	}
}

// BenchmarkRoundTrip sends a message to and fro between two nodes of one
// process, each on the goroutine that received it.
func BenchmarkRoundTrip(b *testing.B) {
	for name, cfg := range securities(b) {
		for _, size := range []int{64, 4096} {
			b.Run(fmt.Sprintf("with=%s/bytes=%d", name, size), func(b *testing.B) {
				nodes := []*node{listen(b, 1, cfg), listen(b, 2, cfg)}
				back, left := make(chan struct{}), 0
				for _, n := range nodes {
					n.receive = func(l letter) {
						if n.id == 1 {
							if left--; left == 0 {
								back <- struct{}{}
								return
							}
						}
						n.Send(l.from, 0, l.payload)
						n.Flush()
					}
					n.serve()
				}
				introduce(b, nodes...)
				left = b.N
				b.ResetTimer()
				nodes[0].Send(2, 0, make([]byte, size))
				nodes[0].Flush()
				<-back
				b.StopTimer()
				for _, n := range nodes {
					n.Close()
				}
			})
		}
	}
}
