package tablestore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/tablestore/ring"
	"github.com/quipudb/quipu/internal/tablestore/rpc"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/tablestore/table/tabletest"
)

const (
	// maxHandover and maxTakeover limit the latency that a client sees when a shard moves.
	maxHandover = 100 * time.Millisecond
	maxTakeover = DefaultFailureTimeout + time.Second
)

func (c *cluster) wantLatency(got, limit time.Duration) {
	c.Helper()
	if got > limit {
		c.Errorf("longest latency = %s, want at most %s", got, limit)
	}
}

func TestJoin(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a := c.start("a")
		stop := a.load()
		c.wantShares(a)
		b := c.start("b")
		b.waitUntilReady()
		c.wantWithin(maxHandover, func() { b.wantCount(0, must(a.get(0))) })
		time.Sleep(settleTime)
		c.wantLatency(stop(), maxHandover)
		c.wantShares(a, b)
		for _, observer := range []*node{a, b} {
			for i, n := range []*node{a, b} {
				got := observer.Nodes()[i]
				incarnation, epoch := n.Incarnation()
				if got.State != NodeAlive || !slices.Equal(got.Shards, n.owned()) || got.Incarnation != incarnation ||
					got.Epoch != epoch || got.HTTP != n.cfg.HTTP {
					c.Errorf("Nodes()[%d] = %+v, want a live node with shards %v", i, got, n.owned())
				}
			}
		}
		stats := a.Stats()
		s := stats.Shards[b.owned()[1]]
		if s.Owned || s.Owner != "b" || s.Epoch != 2 || stats.Takeovers != testShards || stats.Forwarded == 0 {
			c.Errorf("Stats() = %+v, want a handover to b", stats)
		}
	})
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestOwnerFails(t *testing.T) {
	for name, fail := range map[string]func(*node){"kill": (*node).kill, "pause": (*node).pause} {
		// The delay varies the time since the last heartbeat.
		for delay := time.Duration(0); delay < 500*time.Millisecond; delay += 190 * time.Millisecond {
			t.Run(fmt.Sprint(name, "/", delay), func(t *testing.T) {
				runCluster(t, func(c *cluster) {
					a, b, d := c.startThree()
					stop := a.load()
					time.Sleep(delay)
					fail(d)
					time.Sleep(DefaultFailureTimeout + settleTime)
					c.wantLatency(stop(), maxTakeover)
					c.wantShares(a, b)
					a.wantState("d", NodeDead)
				})
			})
		}
	}
}

func TestPausedOwnerReturns(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, b, d := c.startThree()
		shard := d.owned()[0]
		d.wantAdds(1)
		d.pause()
		a.wantAdds(2)
		time.Sleep(time.Minute)
		d.resume()
		d.wantCount(shard, 2)
		d.wantAdds(3)
		d.wantState("a", NodeAlive)
		time.Sleep(settleTime)
		c.wantShares(a, b, d)
	})
}

func TestHungOwnerIsAbandoned(t *testing.T) {
	runCluster(t, func(c *cluster) {
		c.configure = func(cfg *Config) { cfg.FailureTimeout, cfg.Deadline = 4*time.Second, time.Minute }
		a, b := c.start("a"), c.start("b")
		time.Sleep(2 * settleTime)
		c.wantShares(a, b)
		b.pause()
		c.wantWithin(5*time.Second, func() { a.wantAdds(1) })
	})
}

func TestOrderlyStop(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, b, d := c.startThree()
		stop := d.load()
		c.wantWithin(maxHandover, d.StepDown)
		c.wantShares(a, b)
		time.Sleep(settleTime)
		c.wantShares(a, b)
		c.wantLatency(stop(), maxHandover)
		must(0, d.Close())
		d.wantAddFails(0, quipu.CodeNotReady)

		stop = a.load()
		must(0, b.Close()) // without StepDown
		c.wantShares(a)
		time.Sleep(600 * time.Millisecond)
		a.wantState("b", NodeStopped)
		c.wantNoTakeovers(func() {
			a.StepDown()
			time.Sleep(settleTime)
		})
		c.wantLatency(stop(), maxHandover)
		count := must(a.get(0))
		must(0, a.Close())

		c.wantWithin(maxHandover, func() { c.start("e").wantAdd(0, count+1) })
	})
}

func TestAllNodesStepDown(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, b, d := c.startThree()
		stop := a.load()
		var wg sync.WaitGroup
		for i, n := range []*node{a, b, d} {
			wg.Go(func() {
				time.Sleep(time.Duration(i) * 2 * latency) // between an offer and the takeover
				n.StepDown()
			})
		}
		wg.Wait()
		b.Close()
		d.Close()
		time.Sleep(settleTime)
		c.wantLatency(stop(), DefaultFailureTimeout)
		c.wantShares(a)
	})
}

func TestRestart(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, b, d := c.startThree()
		a.wantAdds(1)
		for i := range int64(5) {
			_, oldEpoch := d.Incarnation()
			d.kill()
			d = c.start("d")
			d.waitUntilReady()
			c.wantWithin(maxHandover, func() { d.wantAdds(2 + i) })
			if _, epoch := d.Incarnation(); epoch <= oldEpoch {
				c.Errorf("epoch after a restart = %d, want more than %d", epoch, oldEpoch)
			}
		}
		time.Sleep(settleTime)
		c.wantShares(a, b, d)
		if rows := must(c.db.Connect(nil).ReadHeartbeats(c.Context())); len(rows) != 3 || len(a.Nodes()) != 3 {
			c.Errorf("got %d heartbeat rows and %d nodes, want 3", len(rows), len(a.Nodes()))
		}
	})
}

func TestDuplicateName(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, b, older := c.startThree()
		newer := c.start("d")
		time.Sleep(settleTime)
		c.wantShares(a, b, newer)
		if len(older.owned()) > 0 || older.Ready() == nil || newer.Ready() != nil {
			c.Errorf("older process runs %v; Ready() = %v (older), %v (newer)", older.owned(), older.Ready(), newer.Ready())
		}
		c.wantNoTakeovers(func() { time.Sleep(time.Minute) })
		newer.kill()
		time.Sleep(DefaultFailureTimeout + 2*settleTime)
		c.wantShares(a, b, older)
		a.wantState("d", NodeAlive)
	})
}

func TestOneWayPartitionMovesNoShard(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, b, d := c.startThree()
		shard := b.owned()[0]
		a.wantAdds(1)
		c.network.set(func(ctx context.Context, m message, deliver func() []byte) ([]byte, error) {
			if m.from == a && m.to == b {
				return nil, lose(ctx)
			}
			return deliver(), nil
		})
		c.wantNoTakeovers(func() {
			a.wantAddFails(shard, quipu.CodeUnknown)     // the batch was sent
			a.wantAddFails(shard, quipu.CodeUnavailable) // no incarnation began
			if _, err := a.get(shard); !errors.Is(err, quipu.ErrUnavailable) {
				c.Errorf("read = %v, want ErrUnavailable", err)
			}
			d.wantAdds(2)
		})
		c.network.set(nil)
		a.wantAdds(3)
	})
}

func TestDatabaseOutage(t *testing.T) {
	for name, fault := range map[string]tabletest.Interceptor{"errors": failAll, "timeouts": loseAll} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(c *cluster) {
				a, b, d := c.startThree()
				a.wantAdds(1)
				c.wantNoMoves(func() {
					for _, n := range c.all() {
						n.database.set(fault)
					}
					time.Sleep(3 * DefaultFailureTimeout)
					c.wantWithin(0, func() { a.wantAddFails(0, quipu.CodeUnavailable) })
					_, err := a.get(0)
					if !errors.Is(err, quipu.ErrUnavailable) ||
						!strings.Contains(fmt.Sprint(a.Ready()), "database has been unreachable") {
						c.Errorf("read = %v and Ready() = %v, want an unreachable database", err, a.Ready())
					}
					time.Sleep(time.Minute)
					a.database.set(nil)
					time.Sleep(DefaultFailureTimeout + 500*time.Millisecond) // the others reconnect later
					b.database.set(nil)
					d.database.set(nil)
					time.Sleep(settleTime)
				})
				must(0, a.Ready())
				a.wantAdds(2)
			})
		})
	}
}

func TestOwnerLosesDatabase(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, b, d := c.startThree()
		stop := a.load()
		d.database.set(loseAll)
		time.Sleep(20 * time.Second)
		c.wantLatency(stop(), maxTakeover)
		c.wantShares(a, b)
		d.wantState("a", NodeAlive)
		d.database.set(nil)
		time.Sleep(2 * settleTime)
		c.wantShares(a, b, d)
	})
}

// TestDelayedRoundsCountOnce stalls the database, and then completes one node's queued rounds first.
func TestDelayedRoundsCountOnce(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, b, d := c.startThree()
		c.wantNoTakeovers(func() {
			end := time.Now().Add(1400 * time.Millisecond)
			for n, extra := range map[*node]time.Duration{a: 0, b: 700 * time.Millisecond, d: 0} {
				n.database.set(func(_ context.Context, _ tabletest.Call, execute func()) error {
					time.Sleep(time.Until(end.Add(extra)))
					execute()
					return nil
				})
			}
			time.Sleep(settleTime)
		})
	})
}

func TestLeases(t *testing.T) {
	t.Run("ended", func(t *testing.T) {
		runCluster(t, func(c *cluster) {
			set := c.useLeases()
			a, _, d := c.startThree()
			d.kill()
			set(func(_, holder string) bool { return holder == "d" })
			c.wantWithin(time.Second, func() { a.wantAdds(1) })
		})
	})
	t.Run("held without heartbeats", func(t *testing.T) {
		runCluster(t, func(c *cluster) {
			c.useLeases()
			a, _, d := c.startThree()
			d.kill()
			c.wantWithin(maxTakeover, func() { a.wantAdds(1) })
		})
	})
	t.Run("all ended", func(t *testing.T) {
		runCluster(t, func(c *cluster) {
			set := c.useLeases()
			c.startThree()
			set(func(_, _ string) bool { return true })
			c.wantNoTakeovers(func() { time.Sleep(time.Minute) })
		})
	})
	t.Run("views disagree", func(t *testing.T) {
		for _, observers := range []string{"a", "b", "ab"} {
			runCluster(t, func(c *cluster) {
				set := c.useLeases()
				a, _, _ := c.startThree()
				set(func(observer, holder string) bool { return holder == "d" && strings.Contains(observers, observer) })
				time.Sleep(2 * settleTime)
				c.wantNoTakeovers(func() { time.Sleep(time.Minute) })
				a.wantAdds(1)
			})
		}
	})
}

// TestPreferredNodeCannotAcquire gives one node a working heartbeat, but makes its takeovers fail.
func TestPreferredNodeCannotAcquire(t *testing.T) {
	for _, method := range []string{"Acquire", "Update"} { // before and after the head names the node
		t.Run(method, func(t *testing.T) {
			runCluster(t, func(c *cluster) {
				a := c.start("a")
				a.wantAdds(1)
				b := c.start("b")
				b.database.set(func(_ context.Context, call tabletest.Call, execute func()) error {
					if call.Method == method {
						return tabletest.ErrInjected
					}
					execute()
					return nil
				})
				for i := range int64(30) {
					time.Sleep(10 * time.Second)
					if r := a.submit(a.addOp(int(i % testShards))); r.Code == quipu.CodeUnknown {
						c.Errorf("add = %s", r.Code)
					}
				}
				if n := a.Stats().Takeovers; n > testShards+10*testShards/2 {
					c.Errorf("got %d takeovers in five minutes, want exponential backoff", n)
				}
				for deadline := time.Now().Add(time.Minute); len(a.owned()) < testShards && time.Now().Before(deadline); {
					time.Sleep(time.Second)
				}
				c.wantShares(a)
				b.database.set(nil)
				time.Sleep(maxOfferBackoff + settleTime)
				c.wantShares(a, b)
			})
		})
	}
}

// TestUnclaimedHead gives a head to a process that has no heartbeat row, while the previous owner is idle.
func TestUnclaimedHead(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a := c.start("a")
		a.wantAdds(1)
		time.Sleep(time.Minute)
		must(c.db.Connect(nil).Acquire(c.Context(), 1, 1, table.Token{1},
			must(json.Marshal(rpc.Endpoint{ID: 7, Node: "gone"}))))
		time.Sleep(2 * settleTime)
		if epoch := c.epochs()[1]; epoch != 3 {
			c.Errorf("epoch = %d, want 3", epoch)
		}
		a.wantAdds(2)
	})
}

// wantLastCommit checks the time in a stopped shard's status, and in its errors.
func (n *node) wantLastCommit(shard int, want time.Time) {
	n.cluster.Helper()
	got := n.StoppedShards()[shard].LastCommit
	if got.After(want) || want.Sub(got) > maxHandover {
		n.cluster.Errorf("node %s reports the last surviving commit at %v, want just before %v", n.self.Node, got, want)
	}
	if _, err := n.get(shard); !strings.Contains(fmt.Sprint(err), got.Format(time.RFC3339)) {
		n.cluster.Errorf("read through %s = %v, want the time %v", n.self.Node, err, got)
	}
}

func TestLostWrites(t *testing.T) {
	// The shard survives only a short outage.
	for outage, code := range map[time.Duration]quipu.Code{0: quipu.CodeUnknown, 2 * time.Minute: quipu.CodeShardStopped} {
		runCluster(t, func(c *cluster) {
			a := c.start("a")
			a.wantAdds(1)
			old, oldTime := must(c.db.Connect(nil).ReadHead(c.Context(), 0)), time.Now()
			time.Sleep(time.Second)
			a.wantAdds(2)
			c.db.SetHead(0, old)
			if outage > 0 {
				a.database.set(failAll)
				time.Sleep(outage)
				a.database.set(nil)
				time.Sleep(settleTime)
			}
			a.wantAddFails(0, code)
			c.wantNoTakeovers(func() { time.Sleep(20 * time.Second) })
			a.wantAddFails(0, quipu.CodeShardStopped)
			a.wantLastCommit(0, oldTime)
			a.wantAdd(1, 3)
			if !a.Stats().Shards[0].LostWrites {
				c.Error("Stats does not report the lost writes")
			}
		})
	}
}

func TestLostWritesStopTheShardOnAllNodes(t *testing.T) {
	for name, loseTakeover := range map[string]bool{"lost commit": false, "lost takeover": true} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(c *cluster) {
				b := c.start("b")
				b.wantAdds(1)
				a := c.start("a")
				time.Sleep(settleTime)
				shard := b.owned()[0]
				old := must(c.db.Connect(nil).ReadHead(c.Context(), shard))
				b.wantAdds(2)
				if loseTakeover {
					time.Sleep(40 * time.Second) // until b has flushed, and so no longer uses the head
					// Keep the ring's length, so that only b can notice the loss.
					old = must(c.db.Connect(nil).ReadHead(c.Context(), shard))
					old.Epoch, old.Token, old.Owner = old.Epoch-1, table.Token{}, nil
					c.network.set(func(ctx context.Context, _ message, _ func() []byte) ([]byte, error) { return nil, lose(ctx) })
				}
				c.db.SetHead(shard, old)
				if loseTakeover {
					time.Sleep(2 * settleTime)
					if !slices.Contains(a.owned(), shard) {
						c.Fatal("a did not acquire the shard before b noticed the loss")
					}
				}
				b.get(shard)
				c.network.set(nil)

				wantStopped := func(n *node) {
					c.Helper()
					time.Sleep(2 * settleTime)
					n.wantAddFails(shard, quipu.CodeShardStopped)
					if _, err := n.get(shard); !errors.Is(err, quipu.ErrShardStopped) || !strings.Contains(err.Error(), "node b") {
						c.Errorf("read through %s = %v, want ErrShardStopped and the name of b", n.self.Node, err)
					}
					if slices.Contains(n.owned(), shard) || n.Ready() != nil {
						c.Errorf("node %s runs %v and Ready() = %v, want a ready node without shard %d",
							n.self.Node, n.owned(), n.Ready(), shard)
					}
					n.wantCount((shard+1)%testShards, 2)
				}
				wantStopped(a)
				c.wantNoTakeovers(func() { wantStopped(b) })
				b.kill()
				wantStopped(a)
				wantStopped(c.start("d"))

				c.start("b")
				time.Sleep(settleTime)
				if r := a.submit(a.addOp(shard)); r.Code != quipu.CodeOK {
					c.Errorf("add after the restart = %s, want success", r.Code)
				}
			})
		})
	}
}

// TestLostWritesOfAnotherOwner rolls a shard back while its owner restarts. A node that never ran
// the shard must notice.
func TestLostWritesOfAnotherOwner(t *testing.T) {
	runCluster(t, func(c *cluster) {
		owner := c.start("a")
		owner.wantAdds(1)
		witness := c.start("b")
		time.Sleep(settleTime)
		shard := owner.owned()[0]
		old := must(c.db.Connect(nil).ReadHead(c.Context(), shard))
		const adds = 20 // more records than a takeover appends
		for i := range int64(adds - 1) {
			owner.wantAdds(2 + i)
		}
		time.Sleep(2 * settleTime) // until the witness has read every head
		owner.kill()
		c.db.SetHead(shard, old)
		owner = c.start("a")
		time.Sleep(2 * settleTime)
		for _, n := range []*node{owner, witness} {
			if got, err := n.get(shard); !errors.Is(err, quipu.ErrShardStopped) {
				c.Errorf("read through %s = %d, %v; want ErrShardStopped", n.self.Node, got, err)
			}
			n.wantCount((shard+1)%testShards, adds)
		}
	})
}

// TestFailoverLosesUnacknowledgedCommit shows every node a head that the database then loses. No shard may stop.
func TestFailoverLosesUnacknowledgedCommit(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, b := c.start("a"), c.start("b")
		time.Sleep(2 * settleTime)
		shard := a.owned()[0]
		a.wantAdd(shard, 1)

		// A copy of the head gets more records.
		head := must(c.db.Connect(nil).ReadHead(c.Context(), shard))
		copied := tabletest.NewMemory(table.Layout{Shards: 1})
		copied.SetHead(0, head)
		longer := must(ring.Acquire(c.Context(), copied.Connect(nil), 0, head.Epoch, nil))
		for range 100 {
			must(0, longer.Append(c.Context(), []byte("record")))
		}
		head.State = must(copied.Connect(nil).ReadHead(c.Context(), 0)).State
		c.db.ShowUnreplicated(shard, head)
		time.Sleep(2 * settleTime)
		c.db.FailOver()
		time.Sleep(2 * settleTime)
		b.wantAdd(shard, 2)
	})
}

// TestLostWritesBehindNewRecords pauses a node until the ring has regained its length, after the
// given number of takeovers.
func TestLostWritesBehindNewRecords(t *testing.T) {
	for name, test := range map[string]struct {
		ownShard, rollBack bool
		takeovers          int
	}{
		"own shard":               {ownShard: true, rollBack: true, takeovers: 1},
		"another owner's shard":   {rollBack: true, takeovers: 1},
		"several takeovers":       {rollBack: true, takeovers: 10},
		"no loss":                 {ownShard: true, takeovers: 3},
		"no loss, many takeovers": {takeovers: 20},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(c *cluster) {
				other, witness := c.start("a"), c.start("b")
				time.Sleep(2 * settleTime)
				shard := other.owned()[0]
				if test.ownShard {
					shard = witness.owned()[0]
				}
				other.wantAdd(shard, 1)
				old, oldTime := must(c.db.Connect(nil).ReadHead(c.Context(), shard)), time.Now()
				time.Sleep(time.Second)
				other.wantAdd(shard, 2)
				if !test.ownShard {
					time.Sleep(2 * settleTime) // until the witness has read every head
				}
				witness.pause()
				other.kill()
				count := int64(2)
				if test.rollBack {
					c.db.SetHead(shard, old)
					count--
				}
				for range test.takeovers {
					other.kill()
					other = c.start("a")
					time.Sleep(2 * settleTime)
					count++
					other.wantAdd(shard, count)
				}
				witness.resume()
				time.Sleep(2 * settleTime)
				for _, n := range []*node{other, witness} {
					if test.rollBack {
						n.wantAddFails(shard, quipu.CodeShardStopped)
						n.wantLastCommit(shard, oldTime)
					} else {
						n.wantCount(shard, count)
					}
				}
			})
		})
	}
}

// TestLostBlobs loses the blobs of one shard before a takeover, and then repairs the database.
func TestLostBlobs(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a := c.start("a")
		a.wantAdds(1)
		time.Sleep(time.Minute) // until a has flushed
		must(0, a.Close())
		lost := c.db.Blobs()
		maps.DeleteFunc(lost, func(id table.BlobID, _ []byte) bool { return id.Shard != 0 })
		for id := range lost {
			c.db.SetBlob(id, nil)
		}
		for range 2 { // a restart must not accept the loss
			b := c.start("b")
			time.Sleep(settleTime)
			b.wantAddFails(0, quipu.CodeShardStopped)
			b.wantCount(1, 1)
			must(0, b.Close())
		}
		for id, data := range lost {
			c.db.SetBlob(id, data)
		}
		b := c.start("b")
		time.Sleep(settleTime)
		b.wantAdds(2)
	})
}

func TestWrongClock(t *testing.T) {
	for _, offset := range []time.Duration{time.Hour, -MaxClockOffset - time.Second} {
		runCluster(t, func(c *cluster) {
			a, b, d := c.startThree()
			stop := d.load()
			d.wallOffset.set(offset)
			time.Sleep(settleTime)
			c.wantLatency(stop(), time.Second)
			c.wantShares(a, b)
			if got := d.Stats().ClockOffset; (got-offset).Abs() > 10*latency || d.Ready() != nil {
				c.Errorf("ClockOffset = %s and Ready() = %v, want %s and nil", got, d.Ready(), offset)
			}

			a.Close()
			b.Close()
			time.Sleep(settleTime)
			d.wantAddFails(0, quipu.CodeUnavailable)
			if err := d.Ready(); !strings.Contains(fmt.Sprint(err), "clocks") {
				c.Errorf("Ready() = %v, want an error about the clocks", err)
			}
			d.wallOffset.set(MaxClockOffset / 2)
			if r := d.submit(d.addOp(0)); r.Code != quipu.CodeOK || r.Now > time.Now().UnixMilli() {
				c.Errorf("add = %+v, want success at the database's time", r)
			}
		})
	}
}

func TestBadClockSamples(t *testing.T) {
	runCluster(t, func(c *cluster) {
		var samples atomic.Int64
		c.db.Clock = func() time.Time {
			switch samples.Add(1) % 7 {
			case 1:
				return time.Now().Add(5 * time.Second)
			case 2:
				return time.Now().Add(time.Hour)
			}
			return time.Now()
		}
		a := c.start("a")
		a.wantAdds(1)
		a.database.set(func(_ context.Context, call tabletest.Call, execute func()) error {
			if call.Method == "Now" && samples.Load()%2 == 0 {
				time.Sleep(time.Second)
			}
			execute()
			return nil
		})
		c.wantNoTakeovers(func() {
			for range 50 {
				time.Sleep(400 * time.Millisecond)
				if r := a.submit(a.addOp(0)); r.Code != quipu.CodeOK || r.Now > time.Now().UnixMilli() {
					c.Fatalf("add = %+v at %d, want success, and no log time in the future", r, time.Now().UnixMilli())
				}
			}
		})
	})
}

func TestIdleNodeReadsLittle(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, _, _ := c.startThree()
		total := func() (n uint64) {
			for _, call := range a.Stats().Calls {
				n += call.Calls
			}
			return n
		}
		before := total()
		time.Sleep(time.Minute)
		if perSecond := (total() - before) / 60; perSecond < 4 || perSecond > 8 {
			c.Errorf("an idle node makes %d database calls per second, want 4 to 8: %+v", perSecond, a.Stats().Calls)
		}
	})
}

func (c *cluster) putHeartbeat(h heartbeat, age time.Duration) {
	row := table.Heartbeat{
		Node: h.Node, Process: h.process(), Value: must(json.Marshal(h)), Timestamp: time.Now().Add(-age).UnixMilli(),
	}
	must(0, c.db.Connect(nil).PutHeartbeat(c.Context(), row))
}

func TestDeadNodesAreRemoved(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, b, d := c.startThree()
		for _, name := range []string{"d", "absent"} {
			if err := a.RemoveNode(c.Context(), name); !errors.Is(err, ErrNotRemovable) {
				c.Errorf("RemoveNode(%s) = %v, want ErrNotRemovable", name, err)
			}
		}
		d.kill()
		c.putHeartbeat(heartbeat{Endpoint: rpc.Endpoint{ID: 1, Node: "ancient"}}, deadRetention)
		time.Sleep(settleTime)
		must(0, a.RemoveNode(c.Context(), "d"))
		a.wantState("d", "")
		time.Sleep(time.Second)
		b.wantState("d", "")
		b.wantState("ancient", "")

		for i := range uint64(2 * maxDeadNodes) {
			c.putHeartbeat(heartbeat{Endpoint: rpc.Endpoint{ID: 1 + i, Node: fmt.Sprint("dead", i)}},
				time.Duration(i)*time.Second)
		}
		time.Sleep(settleTime)
		if rows := must(c.db.Connect(nil).ReadHeartbeats(c.Context())); len(rows) != 2+maxDeadNodes {
			c.Errorf("got %d heartbeat rows, want %d", len(rows), 2+maxDeadNodes)
		}
		a.wantState("dead0", NodeDead)
	})
}

func TestAssignIsEven(t *testing.T) {
	var nodes []rpc.Endpoint
	var previous []rpc.Endpoint
	for n := 1; n <= 20; n++ {
		nodes = append(nodes, rpc.Endpoint{ID: uint64(n), Node: fmt.Sprint("node", n)})
		preferred := assign(nodes, table.DefaultShards)
		load, moved := make([]int, n), 0
		for shard, e := range preferred {
			load[e.ID-1]++
			if previous != nil && previous[shard] != e {
				moved++
			}
		}
		if slices.Max(load)-slices.Min(load) > 1 || moved > table.DefaultShards/2 {
			t.Errorf("%d nodes have the loads %v, and %d shards moved", n, load, moved)
		}
		previous = preferred
	}
}

// TestCachesShareBudget fills the caches of four shards, one after the other.
func TestCachesShareBudget(t *testing.T) {
	runCluster(t, func(c *cluster) {
		const budget = 120 << 10
		c.configure = func(cfg *Config) { cfg.CacheBytes = budget }
		a := c.start("a")
		fill := func(shard int) (used int64) {
			ops := make([]store.Op, 300)
			for round := range 12 {
				for i := range ops {
					ops[i] = store.Op{
						Kind: store.OpAdd, Tenant: a.tenantOf(shard), Name: fmt.Sprint(round, "/", i), Value: quipu.Int(1),
					}
				}
				must(0, new(a.submit(ops...)).Err())
				time.Sleep(500 * time.Millisecond)
			}
			return a.Stats().Shards[shard].Ledger.CacheBytes
		}
		if used := fill(0); used < budget*3/4 || used > budget {
			c.Errorf("the only busy shard caches %d bytes, want most of %d", used, budget)
		}
		for shard := 1; shard < 4; shard++ {
			if used := fill(shard); used < budget/int64(shard+3) {
				c.Errorf("busy shard %d caches %d bytes, want its share of %d", shard, used, budget)
			}
		}
		if epochs := c.epochs(); slices.Max(epochs) != 1 {
			c.Errorf("epochs = %v, want no takeover after the first", epochs)
		}
	})
}

func TestDivideCache(t *testing.T) {
	for _, test := range []struct{ used, want []int64 }{
		{[]int64{0}, []int64{1600}},
		{[]int64{0, 5000, 0, 0}, []int64{100, 1300, 100, 100}},
		{[]int64{1300, 100, 0, 0}, []int64{1200, 200, 100, 100}},
		{[]int64{1000, 400, 0, 0}, []int64{700, 700, 100, 100}},
	} {
		if got := divideCache(1600, test.used); !slices.Equal(got, test.want) {
			t.Errorf("divideCache(1600, %v) = %v, want %v", test.used, got, test.want)
		}
	}
}
