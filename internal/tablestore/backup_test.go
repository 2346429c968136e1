package tablestore

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/ledger/backupfile"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/tablestore/lsm"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/tablestore/table/tabletest"
)

// addOnce increments the test counter of a shard, always with the same request ID.
func (n *node) addOnce(shard int) store.Result {
	op := n.addOp(shard)
	op.Options = &store.Options{ID: store.RequestID{Key: "once"}}
	return n.submit(op)
}

// fill gives a shard a request ID, and more names than one read of a blob returns.
func (n *node) fill(shard int) {
	ops := make([]store.Op, 2000)
	for i := range ops {
		ops[i] = n.addOp(shard)
		ops[i].Name = fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, i)))
	}
	if err := errors.Join(new(n.submit(ops...)).Err(), new(n.addOnce(shard)).Err()); err != nil {
		n.cluster.Fatal(err)
	}
}

// replaceBlobs deletes the names of fill, and waits until their blobs are deleted unless they are pinned.
func (n *node) replaceBlobs(shard int) {
	if r := n.submit(store.Op{Kind: store.OpDropTenant, Tenant: n.tenantOf(shard)}); r.Code != quipu.CodeOK {
		n.cluster.Errorf("drop tenant: %s", r.Code)
	}
	time.Sleep(3 * lsm.PinDuration)
}

func (n *node) backup() []byte {
	n.cluster.Helper()
	var b bytes.Buffer
	if err := n.Backup(n.cluster.Context(), &b, "" /* id */); err != nil {
		n.cluster.Fatal(err)
	}
	return b.Bytes()
}

func (n *node) wantSize(shard int, want int64) {
	n.cluster.Helper()
	if got, err := n.Shards()[shard].Size(n.cluster.Context(), n.tenantOf(shard)); got != want || err != nil {
		n.cluster.Errorf("shard %d has %d names (%v), want %d", shard, got, err, want)
	}
}

// pausingBuffer calls pause when a backup writes the first file of an export of the shard.
type pausingBuffer struct {
	bytes.Buffer
	shard, exports int
	pause          func()
}

func (b *pausingBuffer) Write(p []byte) (int, error) {
	if bytes.HasPrefix(p, fmt.Appendf(nil, "shard-%03d/000001", b.shard)) {
		b.exports++
		b.pause()
	}
	return b.Buffer.Write(p)
}

// TestBackupUnderLoad loses the first request and the first response of each snapshot, and of some reads.
func TestBackupUnderLoad(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, b, _ := c.startThree()
		for shard := range testShards {
			a.addOnce(shard)
		}
		stop := b.load()
		var snapshots, reads atomic.Int64
		c.network.set(func(_ context.Context, m message, deliver func() []byte) (response []byte, err error) {
			if m.op() != opSnapshot {
				return deliver(), nil
			}
			err = loseInTurn(&snapshots, func() { response = deliver() })
			return response, err
		})
		a.database.set(func(_ context.Context, call tabletest.Call, execute func()) error {
			if call.Method == "ReadBlob" {
				return loseInTurn(&reads, execute)
			}
			execute()
			return nil
		})
		counts := func(n *node) (all [testShards]int64) {
			for shard := range all {
				all[shard], _ = n.get(shard)
			}
			return all
		}
		before, backup, after := counts(b), a.backup(), counts(b)
		stop()
		if r, err := backupfile.Verify(c.Context(), bytes.NewReader(backup)); err != nil || r.State.RequestIDs != testShards {
			c.Errorf("Verify = %+v, %v; want one request ID per shard", r, err)
		}

		n := c.startRestored(backup)
		for shard, count := range counts(n) {
			if count < before[shard] || count > after[shard] {
				c.Errorf("shard %d has the count %d, want %d to %d", shard, count, before[shard], after[shard])
			}
			if r := n.addOnce(shard); !r.Replayed || r.Value.Floor() != 1 {
				c.Errorf("resent add = %+v, want the original result", r)
			}
			n.wantAdd(shard, count+1)
		}
	})
}

// loseInTurn loses a request, then a reply, and then nothing.
func loseInTurn(calls *atomic.Int64, execute func()) error {
	turn := calls.Add(1) % 3
	if turn != 1 {
		execute()
	}
	if turn != 0 {
		return tabletest.ErrInjected
	}
	return nil
}

// TestBackupWhileBlobsAreReplaced checks that an owner keeps a snapshot for a slow backup, and that the export starts
// again if a successor deletes it.
func TestBackupWhileBlobsAreReplaced(t *testing.T) {
	for _, tc := range []struct {
		takeover bool
		exports  int
		names    int64
	}{{false, 1, 2001}, {true, 2, 0}} {
		runCluster(t, func(c *cluster) {
			a, b, _ := c.startThree()
			shard := b.owned()[0]
			a.fill(shard)
			out := &pausingBuffer{shard: shard, pause: sync.OnceFunc(func() {
				if tc.takeover {
					b.kill()
				}
				a.replaceBlobs(shard)
			})}
			if err := a.Backup(c.Context(), out, "" /* id */); err != nil || out.exports != tc.exports {
				c.Fatalf("%+v: Backup = %v after %d exports", tc, err, out.exports)
			}
			if r, err := backupfile.Verify(c.Context(), bytes.NewReader(out.Bytes())); err != nil || r.State.Names != tc.names {
				c.Errorf("%+v: Verify = %+v, %v", tc, r, err)
			}
			c.startRestored(out.Bytes()).wantSize(shard, tc.names)
		})
	}
}

// TestBackupOfDamagedShard checks that neither the backup nor its output passes for a success.
func TestBackupOfDamagedShard(t *testing.T) {
	for _, damage := range blobDamages {
		runCluster(t, func(c *cluster) {
			const shard = testShards - 1
			n := c.start("a")
			n.fill(shard)
			out := &pausingBuffer{shard: shard, pause: func() {
				time.Sleep(time.Second)
				for id, data := range c.db.Blobs() {
					if id.Shard == shard {
						c.db.SetBlob(id, damage(data))
					}
				}
			}}
			if err := n.Backup(c.Context(), out, "" /* id */); !errors.Is(err, lsm.ErrCorrupt) {
				c.Errorf("Backup = %v, want %v", err, lsm.ErrCorrupt)
			}
			if _, err := backupfile.Copy(c.Context(), io.Discard, out); !errors.Is(err, backupfile.ErrInvalid) {
				c.Errorf("Copy = %v, want %v", err, backupfile.ErrInvalid)
			}
		})
	}
}

func TestBackupOutlastsSlowFlush(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, b, _ := c.startThree()
		for _, n := range []*node{a, b} { // a local and a remote owner
			n.database.set(func(ctx context.Context, call tabletest.Call, execute func()) error {
				if call.Method == "PutBlob" && !background.Sleep(ctx, n.cfg.Deadline) {
					return ctx.Err()
				}
				execute()
				return nil
			})
		}
		a.wantAdds(1)
		if err := a.Backup(c.Context(), io.Discard, "" /* id */); err != nil {
			c.Errorf("Backup: %v", err)
		}
	})
}

var blobDamages = map[string]func([]byte) []byte{
	"missing":   func([]byte) []byte { return nil },
	"truncated": func(data []byte) []byte { return data[:len(data)-1] },
	"changed":   func(data []byte) []byte { return flipBit(data, len(data)/4) },
}

func flipBit(data []byte, i int) []byte {
	data = bytes.Clone(data)
	data[i] ^= 1 << (i % 8)
	return data
}

// verify returns the number of blobs in use, and the damage.
func (c *cluster) verify(intercept tabletest.Interceptor) (blobs int, damage []string, err error) {
	reports, err := Verify(c.Context(), c.db.Connect(intercept))
	for _, r := range reports {
		blobs += r.Blobs
		for _, message := range r.Damage {
			damage = append(damage, fmt.Sprint(r.Shard, ": ", message))
		}
	}
	return blobs, damage, err
}

func TestVerifyNamesEachDamagedBlob(t *testing.T) {
	runCluster(t, func(c *cluster) {
		c.newDatabase(2)
		n := c.start("a")
		n.fill(0)
		n.fill(1)
		time.Sleep(2 * lsm.FlushInterval)
		n.Close()
		c.wantOnlyLiveBlobs()
		for id, data := range c.db.Blobs() {
			for name, damage := range blobDamages {
				c.db.SetBlob(id, damage(data))
				_, got, err := c.verify(nil)
				if err != nil || len(got) != 1 || !strings.HasPrefix(got[0], fmt.Sprint(id.Shard)) ||
					!strings.Contains(got[0], id.String()) {
					c.Errorf("blob %s %s: got %q, %v", id, name, got, err)
				}
			}
			c.db.SetBlob(id, data)
		}

		for id := range c.db.Blobs() {
			c.db.SetBlob(id, nil)
		}
		n = c.start("a")
		n.wantAddFails(0, quipu.CodeShardStopped)
		if _, got, err := c.verify(nil); err != nil || len(got) != 2 {
			c.Errorf("stopped shards: got %q, %v; want both roots", got, err)
		}
		var out bytes.Buffer
		if err := n.Backup(c.Context(), &out, "" /* id */); !errors.Is(err, quipu.ErrShardStopped) || out.Len() > 0 {
			c.Errorf("Backup = %v after %d bytes, want %v at once", err, out.Len(), quipu.ErrShardStopped)
		}
	})
}

func TestCorruptHeadStopsOnlyItsShard(t *testing.T) {
	runCluster(t, func(c *cluster) {
		c.newDatabase(2)
		n := c.start("a")
		n.wantAdd(0, 1)
		n.wantAdd(1, 1)
		n.Close()
		head, err := c.db.Connect(nil).ReadHead(c.Context(), 0)
		if err != nil {
			c.Fatal(err)
		}
		damaged := head
		for i := range head.State {
			damaged.State = flipBit(head.State, i)
			c.db.SetHead(0, damaged)
			if _, got, err := c.verify(nil); err != nil || len(got) != 1 || !strings.HasPrefix(got[0], "0: ") {
				c.Errorf("byte %d changed: got %q, %v; want damage in shard 0", i, got, err)
			}
		}
		n = c.start("a")
		n.wantAddFails(0, quipu.CodeShardStopped)
		n.wantAdd(1, 2)
	})
}

func (c *cluster) wantOnlyLiveBlobs() {
	c.Helper()
	if live, damage, err := c.verify(nil); err != nil || damage != nil || live == 0 || live != len(c.db.Blobs()) {
		c.Fatalf("Verify found %d of %d blobs: %q, %v", live, len(c.db.Blobs()), damage, err)
	}
}

// TestVerifyReportsOnlyDamage starts an outage, and then a takeover that deletes the blobs, at each database call.
func TestVerifyReportsOnlyDamage(t *testing.T) {
	for step, reached := int64(1), true; reached && !t.Failed(); step++ {
		runCluster(t, func(c *cluster) {
			c.newDatabase(1)
			n := c.start("a")
			n.fill(0)
			n.backup() // flushes

			var unreachable atomic.Pointer[table.BlobID] // the zero ID stands for the heads
			_, damage, err := c.verify(fromStep(step, func(ctx context.Context, call tabletest.Call, execute func()) error {
				if unreachable.CompareAndSwap(nil, &call.Blob); call.Blob == *unreachable.Load() {
					return lose(ctx)
				}
				execute()
				return nil
			}))
			if reached = err != nil; damage != nil || errors.Is(err, lsm.ErrCorrupt) {
				c.Errorf("outage from call %d: got %q, %v", step, damage, err)
			}
			_, damage, err = c.verify(pauseAt(step, func() {
				n.kill()
				c.start("a").replaceBlobs(0)
			}))
			if damage != nil || err != nil && !errors.Is(err, context.DeadlineExceeded) { // the pause can exceed a timeout
				c.Errorf("takeover at call %d: got %q, %v", step, damage, err)
			}
		})
	}
}

// fromStep applies a fault to the call with the given number, and to all later calls.
func fromStep(step int64, fault tabletest.Interceptor) tabletest.Interceptor {
	var calls atomic.Int64
	return func(ctx context.Context, call tabletest.Call, execute func()) error {
		if calls.Add(1) >= step {
			return fault(ctx, call, execute)
		}
		execute()
		return nil
	}
}

// atStep applies a fault only to the call with the given number.
func atStep(step int64, fault tabletest.Interceptor) tabletest.Interceptor {
	var calls atomic.Int64
	return func(ctx context.Context, call tabletest.Call, execute func()) error {
		if calls.Add(1) == step {
			return fault(ctx, call, execute)
		}
		execute()
		return nil
	}
}

// pauseAt runs f just before the database executes the call with the given number.
func pauseAt(step int64, f func()) tabletest.Interceptor {
	return atStep(step, func(_ context.Context, _ tabletest.Call, execute func()) error {
		f()
		execute()
		return nil
	})
}

// newDatabase stops all nodes, and switches to an empty database.
func (c *cluster) newDatabase(shards int) {
	c.stopAll()
	c.db = tabletest.NewMemory(table.Layout{Shards: shards})
}
