package shard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/ledger/model"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/tablestore/table/tabletest"
)

// TestRandom checks linearizability while owners with wrong clocks steal the shard from each other, and every
// kind of database call is lost, repeated, delayed or paused. The seed fixes the random choices, but not the
// order in which goroutines make them.
func TestRandom(t *testing.T) {
	seeds := uint64(10)
	if testing.Short() {
		seeds = 2
	}
	testRandom(t, seeds)
}

func testRandom(t *testing.T, seeds uint64) {
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := tabletest.NewMemory(table.Layout{Shards: 1})
				(&simulation{T: t, db: db, rand: rand.New(rand.NewPCG(seed, 0))}).run()
			})
		})
	}
}

const (
	senders          = 3
	batchesPerSender = table.RingSlots // enough for the ring to wrap around
	maxBatchOps      = 6               // of randomBatch
	// maxDelay limits how long a database call is paused or delayed.
	maxDelay = 30 * time.Second
)

type simulation struct {
	*testing.T
	db    *tabletest.Memory
	tasks sync.WaitGroup
	done  atomic.Bool // all batches are acknowledged

	mu           sync.Mutex
	rand         *rand.Rand
	owners       []*Shard
	acknowledged uint64 // the highest revision that a caller has seen
	batches      []*store.Batch
	reads        []observation
}

// observation is the result of a read. It must match the model at some revision in its range.
type observation struct {
	minRevision, maxRevision uint64
	result                   any
	want                     func(*model.Model) any
}

func (s *simulation) intn(n int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.rand.IntN(n)
}

func (s *simulation) sleep(limit time.Duration) { time.Sleep(time.Duration(1 + s.intn(int(limit)))) }

func (s *simulation) run() {
	for range 3 {
		s.tasks.Go(s.steal)
		s.tasks.Go(s.readUntilDone)
	}
	var writers sync.WaitGroup
	for sender := range byte(senders) {
		writers.Go(func() { s.write([16]byte{1, sender}) })
	}
	writers.Wait()
	s.done.Store(true)
	s.tasks.Wait()
	for _, o := range s.owners {
		o.Close()
		s.expectNoLoss(o.Err())
	}
	time.Sleep(2 * maxDelay) // delayed calls arrive

	final := acquire(s, Config{Table: s.db.Connect(nil), Owner: []byte("final"), Now: skewedClock(0)})
	for range 200 {
		s.read(final)
	}
	expectNoOrphans(s.T, s.db, final)
	final.Close()
	if end := final.storage.ring.End(); end < table.RingSlots || final.Epoch() < 5 {
		s.Errorf("the run was too short: %d slots and %d takeovers", end, final.Epoch())
	}
	s.check()
}

func (s *simulation) expectNoLoss(err error) {
	if errors.Is(err, ErrLostWrites) {
		s.Errorf("the database has lost nothing, but an owner reports: %v", err)
	}
}

func skewedClock(skew time.Duration) func() (int64, error) {
	return func() (int64, error) { return time.Now().Add(skew).UnixMilli(), nil }
}

func (s *simulation) intercept(_ context.Context, call tabletest.Call, execute func()) error {
	s.sleep(5 * time.Millisecond)
	switch n := s.intn(1000); {
	case n < 5:
		return tabletest.ErrInjected
	case n < 10:
		execute()
		return tabletest.ErrInjected
	case n < 15:
		execute()
	case n < 20:
		time.AfterFunc(time.Duration(s.intn(int(maxDelay)))>>s.intn(12), execute)
		return tabletest.ErrInjected
	case n < 21, n < 200 && call.Method == "ReadSlots":
		s.sleep(maxDelay)
	case n < 22:
		defer s.sleep(maxDelay)
	}
	execute()
	return nil
}

// steal repeatedly takes the shard over, without regard for the current owner.
func (s *simulation) steal() {
	for ; !s.done.Load(); s.sleep(10 * time.Second) {
		head, _ := s.db.Connect(nil).ReadHead(s.Context(), 0)
		o, err := Acquire(s.Context(), Config{
			Table: s.db.Connect(s.intercept), Owner: []byte("owner"),
			Now: skewedClock(time.Duration(s.intn(20)-10) * time.Second), CacheBytes: 1 << s.intn(20),
			Resources: newResources(s, 1<<(12+s.intn(10))),
		}, head.Epoch)
		s.expectNoLoss(err)
		if err == nil {
			s.mu.Lock()
			s.owners = append(s.owners, o)
			s.mu.Unlock()
		}
	}
}

// anyOwner returns a random Shard that has not stopped. It may have been fenced.
func (s *simulation) anyOwner() *Shard {
	for {
		s.sleep(20 * time.Millisecond)
		s.mu.Lock()
		running := slices.DeleteFunc(slices.Clone(s.owners), func(o *Shard) bool { return o.Err() != nil })
		s.mu.Unlock()
		if len(running) > 0 {
			return running[s.intn(len(running))]
		}
		if s.done.Load() {
			return s.owners[0]
		}
	}
}

// probe is the first operation of each batch. Its result holds the batch's revision and log time.
var probe = store.Op{Kind: store.OpGet, Tenant: "probe", Name: "absent"}

func (s *simulation) randomOp(kinds ...store.Kind) store.Op {
	op := store.Op{Kind: kinds[s.intn(len(kinds))], Tenant: fmt.Sprint("t", s.intn(2)), Name: fmt.Sprint("c", s.intn(30))}
	switch op.Kind {
	case store.OpAdd:
		op.Value = quipu.Int(int64(1 + s.intn(9)))
	case store.OpAddItem, store.OpRemoveItem, store.OpHasItem:
		op.Name, op.Member = fmt.Sprint("s", s.intn(3)), fmt.Sprint(s.intn(10))
	case store.OpAddCells, store.OpInsertFields:
		var list store.FieldList
		for range 1 + s.intn(3) {
			list.Add(fmt.Append(nil, s.intn(100)), store.Cell{Index: uint16(s.intn(3)), Value: quipu.Int(1)})
		}
		return list.Op(op.Kind, op.Tenant, op.Kind.String())
	case store.OpSetPacked:
		op.Name = fmt.Sprint("p", s.intn(3))
		store.SetPayload(&op, fmt.Sprint(s.intn(1000)))
	}
	return op
}

func (s *simulation) randomBatch(ids *store.IDSource, earlier *[]store.Op) *store.Batch {
	ops := []store.Op{probe}
	for range 1 + s.intn(4) {
		op := s.randomOp(store.OpAdd, store.OpAdd, store.OpAdd, store.OpDelete, store.OpAddItem, store.OpRemoveItem)
		switch n := s.intn(1000); {
		case n < 2:
			op = store.Op{Kind: store.OpDropTenant, Tenant: op.Tenant}
		case n < 10:
			op = store.Op{Kind: store.OpDelete, Tenant: op.Tenant, Name: "s0"}
		case n < 200:
			op.Options = &store.Options{ID: ids.Next()}
			*earlier = append(*earlier, op)
		case n < 400:
			op.Options = &store.Options{ID: store.RequestID{Key: fmt.Sprint(s.intn(50))}}
		case n < 500 && len(*earlier) > 0:
			op = (*earlier)[s.intn(len(*earlier))] // a client's retry
		}
		ops = append(ops, op)
	}
	if s.intn(3) == 0 {
		ops = append(ops, s.randomOp(store.OpAddCells, store.OpInsertFields, store.OpSetPacked))
	}
	return batchOf(ops...)
}

// write sends numbered batches, and resends each until some owner replies.
func (s *simulation) write(incarnation [16]byte) {
	retry := func(call func(context.Context, *Shard) error) {
		for tries, err := 0, tabletest.ErrInjected; err != nil; tries++ {
			if tries == 10_000 {
				s.Errorf("the shard is stuck: %v", err)
				runtime.Goexit()
			}
			ctx, cancel := context.WithTimeout(s.Context(), time.Second)
			err = call(ctx, s.anyOwner())
			cancel()
		}
	}
	retry(func(ctx context.Context, o *Shard) error { return o.Begin(ctx, fmt.Sprint(incarnation), incarnation) })
	ids, earlier := store.NewIDSource(time.Now), []store.Op(nil)
	for sequence := uint64(1); sequence <= batchesPerSender; sequence++ {
		b, status := s.randomBatch(ids, &earlier), store.ApplyStatus(0)
		minRevision := s.observe(0)
		retry(func(ctx context.Context, o *Shard) (err error) {
			status, b.Results, err = o.Apply(ctx, encodeBatch(incarnation, sequence, b))
			return err
		})
		if len(b.Results) == 0 || b.Results[0].Revision <= minRevision {
			s.Errorf("batch %d after revision %d: got status %v and results %+v", sequence, minRevision, status, b.Results)
			return
		}
		s.observe(b.Results[0].Revision + uint64(b.Ops) - 1)
		s.mu.Lock()
		s.batches = append(s.batches, b)
		s.mu.Unlock()
	}
}

// observe records that a caller has seen a revision, and returns the highest such revision.
func (s *simulation) observe(revision uint64) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.acknowledged = max(s.acknowledged, revision)
	return s.acknowledged
}

func (s *simulation) readUntilDone() {
	for ; !s.done.Load(); s.sleep(100 * time.Millisecond) {
		s.read(s.anyOwner())
	}
}

func (s *simulation) read(o *Shard) {
	seen := observation{minRevision: s.observe(0)}
	op := s.randomOp(store.OpStat, store.OpHasItem)
	if s.intn(2) == 0 {
		req := store.ListRequest{Tenant: op.Tenant, Limit: limit.ListPage}
		if s.intn(3) == 0 {
			op = s.randomOp(store.OpAddCells, store.OpInsertFields)
		}
		if op.Kind != store.OpStat {
			req.Target, req.Name, req.Type = store.ListItems, op.Name, op.Kind.NameType()
		}
		page, err := o.List(s.Context(), req)
		if err != nil {
			return
		}
		seen.result, seen.want = fmt.Sprint(page.Entries), func(m *model.Model) any { return fmt.Sprint(m.List(req).Entries) }
	} else {
		ops, results := []store.Op{probe, op}, make([]store.Result, 2)
		if o.Read(s.Context(), ops, results) != nil {
			return
		}
		s.observe(results[0].Revision)
		seen.result, seen.want = results, func(m *model.Model) any {
			want := make([]store.Result, len(ops))
			m.Read(0, ops, want)
			want[0].Now, want[1].Now = results[0].Now, results[1].Now
			return want
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	seen.maxRevision = s.acknowledged + senders*maxBatchOps // each sender can have one unacknowledged batch
	s.reads = append(s.reads, seen)
}

// check applies the batches to the model in the order of their revisions, and compares all results.
func (s *simulation) check() {
	slices.SortFunc(s.batches, func(a, b *store.Batch) int {
		return cmp.Compare(a.Results[0].Revision, b.Results[0].Revision)
	})
	m := model.New(model.Settings{
		RetentionMs: limit.RequestIDRetention.Milliseconds(), MaxClockSkewMs: limit.MaxClockSkew.Milliseconds(),
	})
	m.Begin(0, "all", testIncarnation)
	matchReads := func() {
		s.reads = slices.DeleteFunc(s.reads, func(r observation) bool {
			if m.LastOpNumber() > r.maxRevision {
				s.Fatalf("a read matches no revision from %d to %d: got %+v", r.minRevision, r.maxRevision, r.result)
			}
			return r.minRevision <= m.LastOpNumber() && reflect.DeepEqual(r.result, r.want(m))
		})
	}
	for i, b := range s.batches {
		matchReads()
		got := slices.Clone(b.Results)
		m.Apply(got[0].Now, testIncarnation, uint64(i+1), b)
		if !reflect.DeepEqual(got, b.Results) {
			s.Fatalf("batch %+v:\n got %+v\nwant %+v", b.Records, got, b.Results)
		}
	}
	matchReads()
	if len(s.reads) > 0 {
		s.Errorf("%d reads match no state of the model; the first began at revision %d and got %+v",
			len(s.reads), s.reads[0].minRevision, s.reads[0].result)
	}
}
