package tablestore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/ledger/backupfile"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/tablestore/lsm"
	"github.com/quipudb/quipu/internal/tablestore/table/tabletest"
)

const restoreShards = 2

func (c *cluster) restore(ctx context.Context, backup []byte, intercept tabletest.Interceptor) error {
	_, err := Restore(ctx, c.db.Connect(intercept), bytes.NewReader(backup),
		backupfile.RestoreOptions{}, slog.New(slog.DiscardHandler))
	return err
}

func (c *cluster) mustRestore(backup []byte) {
	c.Helper()
	if err := c.restore(c.Context(), backup, nil); err != nil {
		c.Fatal(err)
	}
}

// startRestored replaces the cluster with one node on a restored database.
func (c *cluster) startRestored(backup []byte) *node {
	c.Helper()
	c.newDatabase(testShards)
	c.mustRestore(backup)
	return c.start("a")
}

// twoBackups returns backups in which each shard has the count 1 and 2. Only the second has request IDs.
func (c *cluster) twoBackups() (first, second []byte) {
	c.newDatabase(restoreShards)
	n := c.start("a")
	for shard := range restoreShards {
		n.wantAdd(shard, 1)
	}
	first = n.backup()
	for shard := range restoreShards {
		n.addOnce(shard)
	}
	return first, n.backup()
}

// wantRestored checks that the store holds exactly the first or second of twoBackups, or is empty if count is 0.
func (c *cluster) wantRestored(count int64) {
	c.Helper()
	n := c.start("a")
	for shard := range restoreShards {
		if r := n.addOnce(shard); r.Code != quipu.CodeOK || r.Replayed != (count == 2) {
			c.Fatalf("add to shard %d = %+v, want the request IDs of backup %d", shard, r, count)
		}
		n.wantCount(shard, min(count+1, 2))
	}
}

// tryNode starts a node, gives it time to acquire shards, and stops it.
func (c *cluster) tryNode(intercept tabletest.Interceptor) (err error) {
	n := &node{cluster: c}
	n.Store, err = Open(c.Context(), Config{Table: c.db.Connect(intercept), Transport: n, Node: "a", Peer: "a:1"})
	if err == nil {
		time.Sleep(time.Second)
		n.Close()
	}
	return err
}

// TestRestoreWithFaults loses or delays each database call in turn. The restore then continues or crashes.
func TestRestoreWithFaults(t *testing.T) {
	for _, fault := range []tabletest.Fault{tabletest.LoseRequest, tabletest.LoseReply, tabletest.DelayRequest} {
		for _, crashes := range []bool{false, true} {
			t.Run(fmt.Sprintf("fault=%d,crashes=%t", fault, crashes), func(t *testing.T) {
				runCluster(t, func(c *cluster) {
					first, second := c.twoBackups()
					for step := int64(1); c.restoreWithFault(first, second, step, fault, crashes); step++ {
						time.Sleep(time.Second)
						c.wantOnlyLiveBlobs()
					}
				})
			})
		}
	}
}

// restoreWithFault restores second, and then first if that is still possible. It reports whether the fault occurred.
func (c *cluster) restoreWithFault(
	first, second []byte, step int64, fault tabletest.Fault, crashes bool,
) (reached bool) {
	c.newDatabase(restoreShards)
	ctx, crash := context.WithCancel(c.Context())
	defer crash()
	deliver := func() {}
	inject := atStep(step, func(_ context.Context, _ tabletest.Call, execute func()) error {
		reached = true
		if crashes {
			crash()
		}
		switch fault {
		case tabletest.LoseReply:
			execute()
		case tabletest.DelayRequest:
			deliver = execute
		}
		return tabletest.ErrInjected
	})
	err := c.restore(ctx, second, inject)
	head, _ := c.db.Connect(nil).ReadHead(c.Context(), lockShard)
	want := int64(2)
	if err != nil && (head.Epoch == 0 || errors.Is(c.tryNode(nil), errRestoring)) {
		c.mustRestore(first)
		want = 1
	}
	deliver()
	c.wantRestored(want)
	return reached
}

// TestRestoreRaces runs a node or another restore before each database call of a restore, and the reverse.
func TestRestoreRaces(t *testing.T) {
	runCluster(t, func(c *cluster) {
		first, second := c.twoBackups()
		// Each contender's index is the count that it leaves behind.
		contenders := []func(tabletest.Interceptor) error{
			c.tryNode,
			func(i tabletest.Interceptor) error { return c.restore(c.Context(), first, i) },
			func(i tabletest.Interceptor) error { return c.restore(c.Context(), second, i) },
		}
		for _, pair := range [][2]int64{{2, 1}, {2, 0}, {0, 2}} {
			paused, other := pair[0], pair[1]
			for step := int64(1); ; step++ {
				c.newDatabase(restoreShards)
				result := make(chan error, 1)
				pausedErr := contenders[paused](pauseAt(step, func() { result <- contenders[other](nil) }))
				if len(result) == 0 {
					break
				}
				switch otherErr := <-result; {
				case (pausedErr == nil) == (otherErr == nil) && paused*other != 0, errors.Is(pausedErr, lsm.ErrCorrupt):
					c.Fatalf("%v at call %d: got %v and %v, want one success and no corruption", pair, step, pausedErr, otherErr)
				case otherErr == nil && other != 0:
					c.wantRestored(other)
				case pausedErr == nil, errors.Is(pausedErr, errRestoreUnknown):
					// A node took over before the last step was confirmed.
					c.wantRestored(paused)
				default:
					c.wantRestored(0)
				}
			}
		}
	})
}

// TestRestoreAfterNodeStart checks that a node excludes restores even before it has acquired a shard.
func TestRestoreAfterNodeStart(t *testing.T) {
	runCluster(t, func(c *cluster) {
		first, _ := c.twoBackups()
		c.newDatabase(restoreShards)
		c.configure = func(cfg *Config) { cfg.Now = func() time.Time { return time.Now().Add(time.Hour) } }
		c.start("a") // acquires nothing, because its clock is wrong
		if err := c.restore(c.Context(), first, nil); !errors.Is(err, errNotEmpty) {
			c.Errorf("got %v, want %v", err, errNotEmpty)
		}
	})
}

// TestRestoreWithLateTakeover lets a second restore read the lock just before the first completes,
// and acquire it afterwards.
func TestRestoreWithLateTakeover(t *testing.T) {
	runCluster(t, func(c *cluster) {
		first, second := c.twoBackups()
		c.newDatabase(restoreShards)
		var takeOver func()
		err := c.restore(c.Context(), first, func(_ context.Context, call tabletest.Call, execute func()) error {
			if call.Method == "Acquire" && call.Shard == restoreShards-1 {
				c.restore(c.Context(), second, func(_ context.Context, call tabletest.Call, execute func()) error {
					if call.IsWrite() {
						takeOver = execute
						return tabletest.ErrInjected
					}
					execute()
					return nil
				})
			}
			execute()
			return nil
		})
		if err != nil {
			c.Fatal(err)
		}
		takeOver()
		c.wantRestored(1)
	})
}

func TestRestoreIntoUsedStore(t *testing.T) {
	runCluster(t, func(c *cluster) {
		first, _ := c.twoBackups()
		err := c.restore(c.Context(), first, func(_ context.Context, call tabletest.Call, execute func()) error {
			if call.IsWrite() {
				c.Errorf("a rejected restore called %s", call.Method)
			}
			execute()
			return nil
		})
		if !errors.Is(err, errNotEmpty) {
			c.Fatalf("got %v, want %v", err, errNotEmpty)
		}
	})
}

func (n *node) addToTenant(tenant string) store.Result {
	return n.submit(store.Op{Kind: store.OpAdd, Tenant: tenant, Name: "n", Value: quipu.Int(1)})
}

var spreadTenants = strings.Fields("a b c d e f g h")

// backUpTenants returns a backup of a new database, in which each of spreadTenants has the count 1.
func (c *cluster) backUpTenants(shards int) []byte {
	c.newDatabase(shards)
	n := c.start("a")
	for _, tenant := range spreadTenants {
		n.addToTenant(tenant)
	}
	return n.backup()
}

// wantTenants checks that a new node finds the counts of backUpTenants.
func (c *cluster) wantTenants() {
	c.Helper()
	n := c.start("a")
	for _, tenant := range spreadTenants {
		if r := n.addToTenant(tenant); r.Value != quipu.Int(2) {
			c.Errorf("tenant %s: got %+v, want 2", tenant, r)
		}
	}
}

func TestRestoreIntoMoreShards(t *testing.T) {
	runCluster(t, func(c *cluster) {
		backup := c.backUpTenants(restoreShards)
		c.newDatabase(restoreShards + 1)
		c.mustRestore(backup)
		c.wantTenants()
	})
}

// TestRestoreIntoFewerShards interrupts a change of layout at each of its steps.
func TestRestoreIntoFewerShards(t *testing.T) {
	runCluster(t, func(c *cluster) {
		backup := c.backUpTenants(restoreShards + 1)
		c.newDatabase(restoreShards)
		for _, interrupted := range []string{
			"converting shard 1 of 3", "converting shard 3 of 3", "loading shard 1 of 2", "loading shard 2 of 2",
		} {
			ctx, interrupt := context.WithCancel(c.Context())
			opts := backupfile.RestoreOptions{Progress: func(step string, _ int64) {
				if step == interrupted {
					interrupt()
				}
			}}
			_, err := Restore(ctx, c.db.Connect(nil), bytes.NewReader(backup), opts, slog.New(slog.DiscardHandler))
			interrupt()
			if nodeErr := c.tryNode(nil); err == nil || !errors.Is(nodeErr, errRestoring) {
				c.Fatalf("%s: the restore returned %v, and a node %v", interrupted, err, nodeErr)
			}
		}
		c.mustRestore(backup)
		c.wantTenants()
	})
}

// TestRestoreOfDamagedBackup changes each byte, and truncates to each length. It restores a sample of these files.
func TestRestoreOfDamagedBackup(t *testing.T) {
	runCluster(t, func(c *cluster) {
		first, second := c.twoBackups()
		c.newDatabase(restoreShards)
		for i := range second {
			for _, damaged := range [][]byte{second[:i], flipBit(second, i)} {
				_, err := backupfile.Copy(c.Context(), io.Discard, bytes.NewReader(damaged))
				if errors.Is(err, backupfile.ErrInvalid) && i%199 == 0 {
					err = c.restore(c.Context(), damaged, nil)
				}
				if !errors.Is(err, backupfile.ErrInvalid) {
					c.Fatalf("damage at byte %d of %d: got %v, want %v", i, len(damaged), err, backupfile.ErrInvalid)
				}
			}
		}
		if _, _, err := c.verify(nil); !errors.Is(err, errRestoring) {
			c.Errorf("Verify = %v, want %v", err, errRestoring)
		}
		c.mustRestore(first)
		c.wantRestored(1)
	})
}

func TestRestoreVerifiesStoredData(t *testing.T) {
	runCluster(t, func(c *cluster) {
		first, _ := c.twoBackups()
		c.newDatabase(restoreShards)
		err := c.restore(c.Context(), first, func(_ context.Context, call tabletest.Call, execute func()) error {
			execute()
			if call.Method == "PutBlob" && call.Blob.Number == 1 {
				c.db.SetBlob(call.Blob, flipBit(c.db.Blobs()[call.Blob], 10))
			}
			return nil
		})
		if !errors.Is(err, lsm.ErrCorrupt) {
			c.Fatalf("got %v, want %v", err, lsm.ErrCorrupt)
		}
		c.mustRestore(first)
		c.wantRestored(1)
	})
}
