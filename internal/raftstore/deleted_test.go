package raftstore

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/raftstore/replica/replicatest"
	"github.com/quipudb/quipu/internal/raftstore/wal"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/testutil/sstdump"
)

// In these tests, every deleted name and item contains secret.
const (
	secret       = "secret"
	secretTenant = "shop"
	secretCount  = 600
	// maxLiveBytes is more than the files of the live data need, and less than those of the deleted data.
	maxLiveBytes = 16 << 10
)

// secretOps returns one operation for each of secretCount incompressible names, or items of one set.
func secretOps(kind store.Kind, options *store.Options) []store.Op {
	ops := make([]store.Op, secretCount)
	for i := range ops {
		text := fmt.Sprintf("%s-%x", secret, sha256.Sum256(fmt.Append(nil, i)))
		ops[i] = store.Op{Kind: kind, Tenant: secretTenant, Name: text, Options: options}
		switch kind {
		case store.OpAddItem, store.OpRemoveItem:
			ops[i].Name, ops[i].Member = secret+"-set", text
		case store.OpAdd:
			ops[i].Value = quipu.Int(1)
		}
	}
	return ops
}

func ttl(ms int64) *store.Options {
	return &store.Options{Expiry: store.Expiry{Mode: store.ExpirySet, Ms: ms}}
}

// deletion is one way of deleting data. Each leaves secretTenant with the given number of names.
type deletion struct {
	name           string
	create, delete []store.Op
	remaining      int64
}

func deletions() []deletion {
	counters, items := secretOps(store.OpAdd, nil), secretOps(store.OpAddItem, nil)
	expiring := secretOps(store.OpAdd, ttl(365*24*time.Hour.Milliseconds()))
	drop := store.Op{Kind: store.OpDropTenant, Tenant: secretTenant}
	again := store.Op{
		Kind: store.OpAdd, Tenant: secretTenant, Name: "again", Value: quipu.Int(1), Options: expiring[0].Options,
	}
	onSet := func(kind store.Kind, options *store.Options) []store.Op {
		return []store.Op{{Kind: kind, Tenant: secretTenant, Name: items[0].Name, Options: options}}
	}
	return []deletion{
		{"tenant", slices.Concat(expiring, items), []store.Op{drop}, 0},
		{"all tenants", slices.Concat(expiring, items), []store.Op{{Kind: store.OpDropAll, Tenant: quipu.DefaultTenant}}, 0},
		{"recreated tenant", slices.Concat(expiring, items), []store.Op{drop, again}, 1},
		{"counters", expiring, secretOps(store.OpDelete, nil), 0},
		{"set", items, onSet(store.OpDelete, nil), 0},
		{"items", items, secretOps(store.OpRemoveItem, nil), 0},
		{"expired counters", counters, secretOps(store.OpExpire, ttl(1)), 0},
		{"expired set", items, onSet(store.OpExpire, ttl(1)), 0},
	}
}

func mustDo(t *testing.T, p *pool.Pool, ops ...store.Op) {
	t.Helper()
	for chunk := range slices.Chunk(ops, 200) {
		for i, r := range do(t, p, chunk...) {
			if r.Code != quipu.CodeOK {
				t.Fatalf("%+v: got %+v", chunk[i], r)
			}
		}
	}
}

// run creates the data, saves it on the given stores if there are any, and deletes it. It then adds 5 to
// the counter "live" with a request ID, and returns that operation.
func (d *deletion) run(t *testing.T, p *pool.Pool, saveOn ...*Store) store.Op {
	t.Helper()
	mustDo(t, p, d.create...)
	for _, s := range saveOn {
		if err := errors.Join(s.reads.Wait(t.Context()), s.checkpoints.Checkpoint()); err != nil {
			t.Fatal(err)
		}
		poll.Until(t, "the state to hold the data", func() bool {
			content, size, _ := sstdump.Dir(s.cfg.FS, stateDir(s))
			return strings.Contains(content, secret) && size > maxLiveBytes
		})
	}
	mustDo(t, p, d.delete...)
	live := add("live", 5, store.NewIDSource(nil).Next())
	mustDo(t, p, live)
	return live
}

// check verifies the live data after run.
func (d *deletion) check(t *testing.T, s *Store, p *pool.Pool, live store.Op) {
	t.Helper()
	r := do(t, p, live, add("live", 0, store.RequestID{}))
	if !r[0].Replayed || r[0].Value != quipu.Int(5) || r[1].Value != quipu.Int(5) {
		t.Errorf("retry and read: got %+v, want a replay and the value 5", r)
	}
	if n, err := s.Size(t.Context(), secretTenant); n != d.remaining || err != nil {
		t.Errorf("got %d names (error %v), want %d", n, err, d.remaining)
	}
}

func stateDir(s *Store) string {
	defer s.replica.Acquire().Release()
	return s.replica.Dir().State()
}

func waitForReclaim(t *testing.T, s *Store) {
	t.Helper()
	poll.UntilNoError(t, "the deleted data to leave the state of "+s.cfg.NodeName, func() error {
		content, size, err := sstdump.Dir(s.cfg.FS, stateDir(s))
		if n := strings.Count(content, secret); n > 0 || size > maxLiveBytes {
			return fmt.Errorf("got %d deleted keys in %d bytes", n, size)
		}
		return err
	})
}

// reclaimOften makes the reclaimer the only source of checkpoints, and runs it often.
func reclaimOften(cfg *Config) {
	cfg.LogBytes, cfg.CheckpointBytes, cfg.ReclaimInterval = 1<<30, 1<<30, 20*time.Millisecond
}

// TestBackupOmitsDeletedData checks a backup that is taken immediately after each kind of deletion. No
// background task runs, so nothing has been swept or reclaimed.
func TestBackupOmitsDeletedData(t *testing.T) {
	for _, d := range deletions() {
		for _, saved := range []bool{false, true} {
			t.Run(fmt.Sprint(d.name, "/saved=", saved), func(t *testing.T) {
				var elapsed atomic.Int64 // every log write advances the clock, so that the 1 ms TTLs expire
				cfg, start := testConfig(vfs.NewMem()), time.Now()
				reclaimOften(&cfg)
				cfg.Background, cfg.BackgroundBatchOps = replicatest.NoopRunner{}, 1<<20
				cfg.Now = func() time.Time { return start.Add(time.Duration(elapsed.Load())) }
				cfg.ObserveWrite = func(int, time.Duration) { elapsed.Add(int64(10 * time.Millisecond)) }
				cfg.Deterministic = true
				s := open(t, cfg)
				defer s.Close()
				p := newPool(t, s)
				defer p.Close()
				var saveOn []*Store
				if saved {
					saveOn = append(saveOn, s)
				}
				live := d.run(t, p, saveOn...)
				var backup bytes.Buffer
				if err := s.Backup(t.Context(), &backup, "" /* id */); err != nil {
					t.Fatal(err)
				}
				content := decodeBackup(t, backup.Bytes())
				if n := strings.Count(content, secret); n > 0 || backup.Len() > maxLiveBytes || !strings.Contains(content, "live") {
					t.Errorf("got %d deleted keys in %d bytes, want only the live data", n, backup.Len())
				}
				if got := strings.Contains(content, secretTenant); got != (d.remaining > 0) {
					t.Errorf("the backup contains the tenant's name: got %v, want %v", got, !got)
				}

				dir := t.TempDir()
				if _, err := restore(t, &backup, dir, "b"); err != nil {
					t.Fatal(err)
				}
				restored := open(t, diskConfig(dir, "b"))
				restoredPool := newPool(t, restored)
				d.check(t, restored, restoredPool, live)
				restoredPool.Close()
				restored.Close()
				if _, err := Verify(wal.DiskFS(), dir); err != nil {
					t.Error(err)
				}
			})
		}
	}
}

// decodeBackup returns the content of a backup's files, with its sstables decoded.
func decodeBackup(t *testing.T, backup []byte) (content string) {
	t.Helper()
	for in := tar.NewReader(bytes.NewReader(backup)); ; {
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			return content
		}
		if err != nil {
			t.Fatal(err)
		}
		data, err := io.ReadAll(in)
		text := string(data)
		if err == nil && strings.HasSuffix(h.Name, ".sst") {
			text, err = sstdump.Table(data)
		}
		if err != nil {
			t.Fatal(err)
		}
		content += text
	}
}

// TestReclaimOnIdleCluster checks that every member frees the space of each kind of deleted data without
// further writes.
func TestReclaimOnIdleCluster(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newNetwork(), 3, reclaimOften, func(cfg *Config) { cfg.ElectionTicks = 200 })
	var stores []*Store
	for _, m := range nodes {
		defer m.stop()
		stores = append(stores, m.Store)
	}
	for _, d := range deletions() {
		t.Log(d.name)
		live := d.run(t, nodes[0].pool, stores...)
		for _, m := range nodes {
			waitForReclaim(t, m.Store)
			d.check(t, m.Store, m.pool, live)
		}
		mustDo(t, nodes[0].pool, store.Op{Kind: store.OpDropAll, Tenant: quipu.DefaultTenant})
	}
}

// TestReclaimAfterRestart checks that a node frees the space of data that was deleted before it was
// stopped or killed.
func TestReclaimAfterRestart(t *testing.T) {
	for _, d := range deletions() {
		for how, stop := range map[string]func(*Store) error{"stopped": (*Store).Close, "killed": KillForTest} {
			t.Run(d.name+"/"+how, func(t *testing.T) {
				t.Parallel()
				cfg := testConfig(vfs.NewMem())
				reclaimOften(&cfg)
				never := cfg
				never.ReclaimInterval = time.Hour
				s := open(t, never)
				p := newPool(t, s)
				live := d.run(t, p, s)
				p.Close()
				if err := stop(s); err != nil {
					t.Fatal(err)
				}
				s = open(t, cfg)
				defer s.Close()
				p = newPool(t, s)
				defer p.Close()
				waitForReclaim(t, s)
				d.check(t, s, p, live)
			})
		}
	}
}

// TestLogKeptForPeerIsReclaimed checks that an idle leader discards the log that it kept for a lagging
// follower, once the follower has caught up.
func TestLogKeptForPeerIsReclaimed(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newNetwork(), 3, reclaimOften, func(cfg *Config) {
		cfg.ElectionTicks, cfg.HealthInterval = 200, time.Hour
	})
	for _, m := range nodes {
		defer m.stop()
	}
	leader, lagging := nodes[0], nodes[2]
	poll.Until(t, "a status report", func() bool { _, ok := leader.cluster.Peers.Report(lagging.id); return ok })
	// The snapshots from joining would keep the log for a minute, so end their transfers.
	for _, m := range nodes {
		leader.server.HandleRequest(m.id, []byte(`{"rejected":true}`))
	}
	lagging.endpoint.setPartitioned(true)
	mustDo(t, leader.pool, secretOps(store.OpAdd, nil)...)
	if err := leader.checkpoints.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	index := leader.replica.CheckpointIndex()
	if first := leader.replica.FirstIndex(); first > index {
		t.Fatalf("test setup: the log starts at entry %d, after the checkpoint at %d", first, index)
	}
	lagging.endpoint.setPartitioned(false)
	poll.Until(t, "the log to be truncated", func() bool { return leader.replica.FirstIndex() > index })
}

// TestReclaimSchedule checks that a round on an idle node writes no checkpoint unless data was deleted.
func TestReclaimSchedule(t *testing.T) {
	var elapsed atomic.Int64
	cfg, start := testConfig(vfs.NewMem()), time.Now()
	cfg.Background, cfg.Deterministic = replicatest.NoopRunner{}, true
	cfg.Now = func() time.Time { return start.Add(time.Duration(elapsed.Load())) }
	s := open(t, cfg)
	defer s.Close()
	p := newPool(t, s)
	defer p.Close()
	round := func(wantCheckpoints uint64) {
		t.Helper()
		poll.Until(t, "the round to end", func() bool {
			s.task("checkpointer").step()
			return s.task("reclaimer").step() == s.cfg.ReclaimInterval
		})
		if got := s.Stats().Ledger.Checkpoints; got != wantCheckpoints {
			t.Errorf("got %d checkpoints, want %d", got, wantCheckpoints)
		}
	}
	mustDo(t, p, add("c", 1, store.RequestID{}))
	round(0)
	mustDo(t, p, store.Op{Kind: store.OpDelete, Tenant: quipu.DefaultTenant, Name: "c"})
	round(1)
	round(1)
	elapsed.Store(int64(24 * time.Hour))
	round(1) // an exhaustive round
}
