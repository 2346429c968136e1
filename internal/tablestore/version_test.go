package tablestore

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/tablestore/rpc"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/tablestore/table/tabletest"
	"github.com/quipudb/quipu/internal/testutil/nextrelease"
)

const oldVersion, newVersion = store.LatestVersion, store.LatestVersion + 1

// stopAll stops the nodes. A test must call it before it switches between releases, which affects the whole process.
func (c *cluster) stopAll() {
	for _, n := range c.all() {
		n.Close()
	}
}

// upgrade fills a store with the count 1, and restarts its node a as the next release. rollBack stops all nodes, and
// returns to this release.
func (c *cluster) upgrade() (a *node, rollBack func()) {
	c.start("a").wantAdds(1)
	c.stopAll()
	disable := nextrelease.Enable()
	c.Cleanup(disable)
	return c.start("a"), func() {
		c.stopAll()
		disable()
	}
}

func (n *node) wantVersions(lowest, highest uint64) {
	n.cluster.Helper()
	if gotLowest, gotHighest := n.LedgerVersions(); gotLowest != lowest || gotHighest != highest {
		n.cluster.Errorf("node %s knows of the versions %d to %d, want %d to %d",
			n.self.Node, gotLowest, gotHighest, lowest, highest)
	}
}

func (n *node) finishUpgrade() error {
	ctx, cancel := context.WithTimeout(n.cluster.Context(), n.cfg.Deadline)
	defer cancel()
	return n.FinishUpgrade(ctx)
}

// wantNewFeature checks the code of an operation of the next release in each shard, and that an add in the same
// submission succeeds.
func (n *node) wantNewFeature(want quipu.Code) {
	n.cluster.Helper()
	for i, shard := range n.Shards() {
		p := must(pool.New(pool.Config{Store: shard}))
		field := store.Op{Kind: store.OpAddField, Tenant: n.tenantOf(i), Name: "views", Member: "home"}
		results := make([]store.Result, 2)
		p.Do(n.cluster.Context(), []store.Op{field, n.addOp(i)}, nil, results)
		if results[0].Code != want || results[1].Code != quipu.CodeOK {
			n.cluster.Errorf("adds to a field and a counter in shard %d = %v, %v; want %v, ok",
				i, results[0].Code, results[1].Code, want)
		}
		p.Close()
	}
}

// wantRefused checks that this release neither starts on the store nor verifies it, and changes nothing.
func (c *cluster) wantRefused() {
	c.Helper()
	db := c.db.Connect(nil)
	rows := len(must(db.ReadHeartbeats(c.Context())))
	c.wantNoTakeovers(func() {
		_, verifyErr := Verify(c.Context(), db)
		for _, err := range []error{c.tryNode(nil), CheckCompatible(c.Context(), db), verifyErr} {
			if !errors.Is(err, store.ErrIncompatible) {
				c.Errorf("got %v, want %v", err, store.ErrIncompatible)
			}
		}
	})
	if got := len(must(db.ReadHeartbeats(c.Context()))); got != rows {
		c.Errorf("got %d heartbeats, want %d", got, rows)
	}
}

func TestUpgradeCanBeRolledBack(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, rollBack := c.upgrade()
		c.start("b")
		time.Sleep(settleTime)
		a.wantNewFeature(quipu.CodeUpgradeUnfinished)
		a.wantVersions(oldVersion, oldVersion)
		rollBack()
		c.start("a").wantAdds(3)
	})
}

func TestFinishUpgrade(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, rollBack := c.upgrade()
		b := c.start("b")
		c.putHeartbeat(heartbeat{Endpoint: rpc.Endpoint{ID: 1, Node: "old"}, LedgerVersion: oldVersion}, 0)
		time.Sleep(2 * settleTime)
		a.wantState("old", NodeDead)
		if err := a.finishUpgrade(); !errors.Is(err, ErrOlderNodes) || !strings.Contains(err.Error(), `node "old"`) {
			c.Errorf("got %v, want a rejection that names the dead node", err)
		}
		b.wantNewFeature(quipu.CodeUpgradeUnfinished)

		must(0, a.RemoveNode(c.Context(), "old"))
		c.wantNoTakeovers(func() {
			stop := b.load()
			must(0, a.finishUpgrade())
			must(0, b.finishUpgrade())
			stop()
		})
		b.wantNewFeature(quipu.CodeOK)
		a.wantVersions(newVersion, newVersion)

		// The last record of a shard now takes several slots.
		var items []store.Op
		for range 3 * table.SlotBytes / len(rand.Text()) {
			items = append(items, store.Op{Kind: store.OpAddItem, Tenant: a.tenantOf(0), Name: "set", Member: rand.Text()})
		}
		a.submit(items...)
		if got, err := readVersion(c.Context(), a.table, 0); got != newVersion || err != nil {
			c.Errorf("got the stored version %d and %v, want %d", got, err, newVersion)
		}
		rollBack()
		c.wantRefused()
	})
}

func TestInterruptedFinish(t *testing.T) {
	for name, isApplied := range map[string]bool{"request lost": false, "response lost": true} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(c *cluster) {
				a, _ := c.upgrade()
				b := c.start("b")
				time.Sleep(settleTime)
				c.network.set(func(ctx context.Context, m message, deliver func() []byte) ([]byte, error) {
					if m.op() != opRaiseVersion {
						return deliver(), nil
					}
					if isApplied {
						deliver()
					}
					return nil, lose(ctx)
				})
				if err := a.finishUpgrade(); !errors.Is(err, quipu.ErrUnknown) {
					c.Errorf("got %v, want %v", err, quipu.ErrUnknown)
				}
				if isApplied {
					b.wantVersions(newVersion, newVersion)
				} else {
					b.wantVersions(oldVersion, newVersion)
				}

				c.network.set(nil)
				must(0, a.finishUpgrade())
				a.wantNewFeature(quipu.CodeOK)
			})
		})
	}
}

// TestNewShardsStartAtLatestVersion checks that only a store without data and without older nodes needs no upgrade.
func TestNewShardsStartAtLatestVersion(t *testing.T) {
	defer nextrelease.Enable()()
	runCluster(t, func(c *cluster) {
		c.start("a").wantNewFeature(quipu.CodeOK)

		c.newDatabase(testShards)
		c.putHeartbeat(heartbeat{Endpoint: rpc.Endpoint{ID: 1, Node: "old"}, LedgerVersion: oldVersion}, 0)
		c.start("a").wantNewFeature(quipu.CodeUpgradeUnfinished)
	})
}

// TestRestoreKeepsVersion checks that a backup stays readable by the release whose version it has, and by no older one.
func TestRestoreKeepsVersion(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, rollBack := c.upgrade()
		unfinished := a.backup()
		a = c.startRestored(unfinished)
		a.wantNewFeature(quipu.CodeUpgradeUnfinished)
		must(0, a.finishUpgrade())
		finished := a.backup()
		c.newDatabase(testShards)
		c.mustRestore(finished)

		rollBack()
		c.wantRefused() // the shards have no records yet
		c.newDatabase(testShards)
		if err := c.restore(c.Context(), finished, nil); !errors.Is(err, store.ErrIncompatible) {
			c.Errorf("got %v, want %v", err, store.ErrIncompatible)
		}
		c.mustRestore(unfinished)
		c.start("a").wantAdds(2)
	})
}

// TestOldNodeStops checks the nodes that have missed the check at the start.
func TestOldNodeStops(t *testing.T) {
	for name, test := range map[string]func(c *cluster) *node{
		"heartbeat": func(c *cluster) *node {
			a := c.start("a")
			finished := status{ShardVersions: slices.Repeat([]uint64{newVersion}, testShards)}
			c.putHeartbeat(heartbeat{Endpoint: rpc.Endpoint{ID: 1, Node: "new"}, LedgerVersion: newVersion, status: finished}, 0)
			return a
		},
		"takeover": func(c *cluster) *node {
			a, rollBack := c.upgrade()
			must(0, a.finishUpgrade())
			rollBack()
			n := &node{cluster: c}
			n.database.set(func(_ context.Context, call tabletest.Call, execute func()) error {
				if call.Method == "ReadSlots" {
					return tabletest.ErrInjected
				}
				execute()
				return nil
			})
			n.Store = must(Open(c.Context(), Config{Table: c.db.Connect(n.intercept), Transport: n, Node: "a", Peer: "a:1"}))
			n.database.set(nil)
			return n
		},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(c *cluster) {
				n := test(c)
				time.Sleep(settleTime)
				if err := n.Ready(); !errors.Is(err, store.ErrIncompatible) || len(n.owned()) > 0 {
					c.Errorf("got %v with the shards %v, want %v and no shards", err, n.owned(), store.ErrIncompatible)
				}
				c.wantNoTakeovers(func() { time.Sleep(time.Minute) })
			})
		})
	}
}

// TestDistantRelease checks that a running node of a distant release keeps others from starting, and that it gets
// neither shards nor answers if it starts later. Once it has died, its row is no obstacle.
func TestDistantRelease(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a := c.start("a")
		a.wantAdds(1)
		distant := heartbeat{Endpoint: rpc.Endpoint{ID: 1, Node: "old"}, LedgerVersion: oldVersion - 2}
		distant.Accepting = true
		running, stop := context.WithCancel(c.Context())
		c.background.Go(func() {
			for running.Err() == nil {
				c.putHeartbeat(distant, 0)
				time.Sleep(a.members.period())
			}
		})
		c.network.set(func(_ context.Context, m message, deliver func() []byte) ([]byte, error) {
			c.Errorf("node %s has sent request %d", m.from.self.Node, m.op())
			return deliver(), nil
		})
		time.Sleep(settleTime)
		a.wantState("old", NodeAlive)
		c.wantShares(a)
		if got := a.members.view().candidates; len(got) != 1 {
			c.Errorf("got the candidates %v, want only node a", got)
		}
		request := append(newRequest(opBegin, 0), "old"...)
		_, incoming := parseResponse(a.handlePeer(distant.ID, request), nil)
		_, outgoing := a.callPeer(c.Context(), distant.Endpoint, request)
		for _, err := range []error{incoming, outgoing} {
			if !hadNoEffect(err) || !strings.Contains(err.Error(), "stop all nodes") {
				c.Errorf("got %v for a call, want a refusal with its remedy", err)
			}
		}
		if err := c.tryNode(nil); !errors.Is(err, store.ErrIncompatible) {
			c.Errorf("got %v for a start, want %v", err, store.ErrIncompatible)
		}
		a.wantAdds(2)

		stop()
		a.Close()
		c.start("a").wantAdds(3)
	})
}
