package tabletest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/tablestore/table"
)

// Run checks that a driver implements the contract of table.Table. It calls open once, which must return a
// newly initialized database with the default layout. Each test uses its own shard of that database.
func Run(t *testing.T, open func(t *testing.T) table.Table) {
	db := open(t)
	layout := db.Layout()
	if layout.Shards != table.DefaultShards {
		t.Fatalf("Layout() = %+v, want the defaults", layout)
	}
	t.Run("Now", func(t *testing.T) { testNow(t, db) })
	t.Run("InitialHeads", func(t *testing.T) {
		for shard := range layout.Shards {
			fixture{t, db, shard}.wantHead(table.Head{})
		}
	})
	for shard, test := range []struct {
		name string
		run  func(fixture)
	}{
		{"Acquire", testAcquire},
		{"Update", testUpdate},
		{"StaleFences", testStaleFences},
		{"LargestUpdate", testLargestUpdate},
		{"ConcurrentAcquire", testConcurrentAcquire},
		{"TakeoverDuringUpdates", testTakeoverDuringUpdates},
		{"BlobSizes", testBlobSizes},
		{"BlobIDs", testBlobIDs},
		{"DeleteBlob", testDeleteBlob},
		{"DeleteDuringUpload", testDeleteDuringUpload},
		{"Heartbeats", testHeartbeats},
		{"Aliasing", testAliasing},
		{"CanceledContext", testCanceledContext},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(fixture{t, db, shard}) })
	}
}

// fixture is one test's shard. Its methods fail the test on any error.
type fixture struct {
	*testing.T
	db    table.Table
	shard int
}

func (f fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f fixture) acquire(epoch uint64, token table.Token, owner string, want bool) table.Fence {
	f.Helper()
	if applied, err := f.db.Acquire(f.Context(), f.shard, epoch, token, []byte(owner)); err != nil || applied != want {
		f.Fatalf("Acquire(epoch %d) = %v, %v; want %v", epoch, applied, err, want)
	}
	return table.Fence{Epoch: epoch + 1, Token: token}
}

// update returns the fence that follows a successful update.
func (f fixture) update(fence table.Fence, u table.Update, want bool) table.Fence {
	f.Helper()
	if applied, err := f.db.Update(f.Context(), f.shard, fence, u); err != nil || applied != want {
		f.Fatalf("Update(%+v) = %v, %v; want %v", fence, applied, err, want)
	}
	fence.Version++
	return fence
}

func (f fixture) wantHead(want table.Head) {
	f.Helper()
	for _, read := range []func(context.Context, int) (table.Head, error){f.db.ReadHead, f.db.ReadHeadSerial} {
		got, err := read(f.Context(), f.shard)
		f.must(err)
		if got.Fence != want.Fence || !bytes.Equal(got.Owner, want.Owner) || !bytes.Equal(got.State, want.State) {
			f.Fatalf("head of shard %d = %+v, want %+v", f.shard, got, want)
		}
	}
}

func (f fixture) wantSlots(from int, want ...[]byte) {
	f.Helper()
	got, err := f.db.ReadSlots(f.Context(), f.shard, from, from+len(want))
	f.must(err)
	if len(got) != len(want) {
		f.Fatalf("ReadSlots returned %d slots, want %d", len(got), len(want))
	}
	for i := range want {
		if !bytes.Equal(got[i], want[i]) || (got[i] == nil) != (want[i] == nil) {
			f.Fatalf("slot %d = %.20q (%d bytes), want %.20q (%d bytes)", from+i, got[i], len(got[i]), want[i], len(want[i]))
		}
	}
}

func (f fixture) blob(number int) table.BlobID {
	return table.BlobID{Shard: uint16(f.shard), Epoch: 1, Token: table.Token{1}, Number: uint64(number)}
}

func (f fixture) putBlob(id table.BlobID, data []byte) {
	f.Helper()
	f.must(f.db.PutBlob(f.Context(), id, data))
}

func (f fixture) wantChunks(id table.BlobID, from, to int, want []byte) {
	f.Helper()
	if got, err := f.db.ReadBlob(f.Context(), id, from, to); err != nil || !bytes.Equal(got, want) {
		f.Fatalf("ReadBlob(%s, %d, %d) = %.20q (%d bytes), %v; want %.20q (%d bytes)",
			id, from, to, got, len(got), err, want, len(want))
	}
}

func (f fixture) wantMissing(id table.BlobID, from, to int) {
	f.Helper()
	if got, err := f.db.ReadBlob(f.Context(), id, from, to); !errors.Is(err, table.ErrMissingChunk) {
		f.Fatalf("ReadBlob(%s, %d, %d) = %d bytes, %v; want ErrMissingChunk", id, from, to, len(got), err)
	}
}

func (f fixture) wantHeartbeats(want ...table.Heartbeat) {
	f.Helper()
	if got, err := f.db.ReadHeartbeats(f.Context()); err != nil || !reflect.DeepEqual(got, want) {
		f.Fatalf("ReadHeartbeats() = %+v, %v; want %+v", got, err, want)
	}
}

func randomBytes(seed, n int) []byte {
	data := make([]byte, n)
	rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)}).Read(data)
	return data
}

// setSlot returns an update that writes the same text to the state and to one slot.
func setSlot(index int, text string) table.Update {
	return table.Update{State: []byte(text), Slots: []table.Slot{{Index: index, Data: []byte(text)}}}
}

// testNow assumes that the database runs on this machine.
func testNow(t *testing.T, db table.Table) {
	for range 2 {
		before := time.Now().Truncate(time.Millisecond)
		now, err := db.Now(t.Context())
		if after := time.Now(); err != nil || now.Before(before) || now.After(after) {
			t.Fatalf("Now() = %v, %v; want a time from %v to %v", now, err, before, after)
		}
		time.Sleep(2 * time.Millisecond) // the second result must differ
	}
}

func testAcquire(f fixture) {
	f.acquire(1, table.Token{1}, "early", false)
	f.acquire(math.MaxUint64, table.Token{1}, "early", false)
	f.wantHead(table.Head{})

	fence := f.acquire(0, table.Token{1}, "first", true)
	f.acquire(0, table.Token{2}, "late", false)
	f.wantHead(table.Head{Fence: fence, Owner: []byte("first")})

	// A takeover ignores the version, and keeps the state and the slots.
	f.update(fence, setSlot(0, "kept"), true)
	fence = f.acquire(1, table.Token{2}, "\x00\xff", true)
	f.wantHead(table.Head{Fence: fence, Owner: []byte("\x00\xff"), State: []byte("kept")})
	f.wantSlots(0, []byte("kept"), nil)

	// Epochs 1 and 17 share a prefix or suffix in common encodings.
	for fence.Epoch < 17 {
		fence = f.acquire(fence.Epoch, table.Token{3}, "", true)
	}
	f.acquire(1, table.Token{4}, "late", false)
	f.wantHead(table.Head{Fence: fence, State: []byte("kept")})
}

func testUpdate(f fixture) {
	const last = table.RingSlots - 1
	f.wantSlots(0, make([][]byte, table.RingSlots)...)
	fence := f.acquire(0, table.Token{1}, "owner", true)
	fence = f.update(fence, table.Update{State: []byte("one"), Slots: []table.Slot{
		{Index: last, Data: []byte("last")}, {Index: 0, Data: []byte("a long value")}, {Index: 2, Data: []byte{0}},
		{Index: 10, Data: []byte("10")}, {Index: 256, Data: []byte("256")},
	}}, true)
	f.wantHead(table.Head{Fence: fence, Owner: []byte("owner"), State: []byte("one")})
	f.wantSlots(0, []byte("a long value"), nil, []byte{0}, nil)
	f.wantSlots(1, nil)
	f.wantSlots(2)
	f.wantSlots(255, nil, []byte("256"))
	f.wantSlots(last-1, nil, []byte("last"))
	f.wantSlots(table.RingSlots)

	// The latest update wins, even if its values sort first.
	fence = f.update(fence, setSlot(0, "A"), true)
	fence = f.update(fence, table.Update{State: []byte("0")}, true)
	f.wantHead(table.Head{Fence: fence, Owner: []byte("owner"), State: []byte("0")})
	f.wantSlots(0, []byte("A"), nil, []byte{0})

	release := setSlot(1, "released")
	release.Release = true
	fence = f.update(fence, release, true)
	f.wantHead(table.Head{Fence: fence, State: []byte("released")})
	f.wantSlots(0, []byte("A"), []byte("released"))
}

func testStaleFences(f fixture) {
	// The token has bytes that are special in a regular expression or invalid in UTF-8.
	token := table.Token{'.', '*', '\n', 0xff, 0, '|', '\\', '(', 0x80}
	former := f.acquire(0, token, "former", true)
	first := f.acquire(1, token, "owner", true)
	fence := f.update(first, setSlot(0, "current"), true)

	stale := []table.Fence{{}, former, first, {Epoch: 2, Token: token, Version: 2}, {Epoch: 2, Version: 1}}
	for _, epoch := range []uint64{1, 3} {
		stale = append(stale, table.Fence{Epoch: epoch, Token: token, Version: 1})
	}
	for _, i := range []int{0, len(token) - 1} {
		other := fence
		other.Token[i]++
		stale = append(stale, other)
	}
	for _, other := range stale {
		u := setSlot(0, "stale")
		u.Release = true
		f.update(other, u, false)
	}
	f.wantHead(table.Head{Fence: fence, Owner: []byte("owner"), State: []byte("current")})
	f.wantSlots(0, []byte("current"))
	f.update(fence, setSlot(0, "next"), true)
}

func testLargestUpdate(f fixture) {
	fence := f.acquire(0, table.Token{1}, "owner", true)
	ring := make([][]byte, table.RingSlots)
	u := table.Update{State: []byte("state")}
	for i := range table.MaxUpdateSlots {
		index := (table.RingSlots - 50 + i) % table.RingSlots // wraps around
		ring[index] = randomBytes(i, table.SlotBytes)
		u.Slots = append(u.Slots, table.Slot{Index: index, Data: ring[index]})
	}
	f.update(fence, u, true)
	f.wantSlots(0, ring...)
}

// testConcurrentAcquire allows errors and unreported successes, because contention may cause both.
func testConcurrentAcquire(f fixture) {
	for epoch := range uint64(5) {
		var applied [4]bool
		var errs [len(applied)]error
		var wg sync.WaitGroup
		for i := range applied {
			wg.Go(func() {
				applied[i], errs[i] = f.db.Acquire(f.Context(), f.shard, epoch, table.Token{byte(i)}, []byte{byte(i)})
			})
		}
		wg.Wait()
		head, err := f.db.ReadHeadSerial(f.Context(), f.shard)
		f.must(err)
		if head.Epoch == epoch && !slices.Contains(errs[:], nil) {
			f.Fatalf("all contenders failed: %v", errs)
		}
		winner := head.Token[0]
		f.wantHead(table.Head{Fence: table.Fence{Epoch: epoch + 1, Token: table.Token{winner}}, Owner: []byte{winner}})
		for i := range applied {
			if applied[i] && i != int(winner) {
				f.Fatalf("contender %d was reported as the winner, but the head names %d", i, winner)
			}
		}
	}
}

// testTakeoverDuringUpdates checks that a new owner sees every acknowledged update, and no part of another.
func testTakeoverDuringUpdates(f fixture) {
	fence := f.acquire(0, table.Token{1}, "former", true)
	fence = f.update(fence, setSlot(1, "1"), true)
	running, acknowledged := make(chan struct{}), make(chan int, 1)
	go func() {
		n := 1
		defer func() { acknowledged <- n }()
		close(running)
		for ; n < table.RingSlots-2; n++ {
			if applied, _ := f.db.Update(f.Context(), f.shard, fence, setSlot(n+1, fmt.Sprint(n+1))); !applied {
				return
			}
			fence.Version++
		}
	}()
	<-running
	var head table.Head
	for attempt, applied := 1, false; !applied; attempt++ {
		var err error
		if head, err = f.db.ReadHeadSerial(f.Context(), f.shard); err == nil {
			applied, err = f.db.Acquire(f.Context(), f.shard, head.Epoch, table.Token{2}, []byte("next"))
		}
		if !applied && attempt == 20 {
			f.Fatalf("no takeover in %d attempts; last error: %v", attempt, err)
		}
	}
	head, err := f.db.ReadHead(f.Context(), f.shard)
	f.must(err)

	// The update that stopped the former owner may have been applied before the takeover.
	n := <-acknowledged
	if string(head.State) == fmt.Sprint(n+1) {
		n++
	}
	f.wantHead(table.Head{Fence: head.Fence, Owner: []byte("next"), State: fmt.Append(nil, n)})
	ring := make([][]byte, table.RingSlots)
	for i := 1; i <= n; i++ {
		ring[i] = fmt.Append(nil, i)
	}
	f.wantSlots(0, ring...)
}

func testBlobSizes(f fixture) {
	const chunk = table.ChunkBytes
	for _, size := range []int{1, chunk - 1, chunk, chunk + 1, 1 << 20, 16<<20 + 1} {
		id, data, chunks := f.blob(size), randomBytes(size, size), (size+chunk-1)/chunk
		f.wantMissing(id, 0, 1)
		f.putBlob(id, data)
		f.putBlob(id, data)
		for _, from := range []int{0, chunks / 3, chunks - 1} {
			f.wantChunks(id, from, from, nil)
			f.wantChunks(id, from, from+1, data[from*chunk:min((from+1)*chunk, size)])
			f.wantChunks(id, from, chunks, data[from*chunk:])
		}
		f.wantMissing(id, chunks/2, chunks+1)
		f.wantMissing(id, chunks, chunks+1)
	}
}

// testBlobIDs checks that every field distinguishes blobs, even if one key is a prefix of another.
func testBlobIDs(f fixture) {
	ids := slices.Repeat([]table.BlobID{f.blob(1)}, 6)
	ids[1].Shard = math.MaxUint16
	ids[2].Epoch = math.MaxUint64
	ids[3].Token[15] = 0xff
	ids[4].Number = math.MaxUint64
	ids[5].Number = 10
	for _, id := range ids {
		f.putBlob(id, []byte(id.String()))
	}
	for _, id := range ids {
		f.wantChunks(id, 0, 1, []byte(id.String()))
		f.must(f.db.DeleteBlob(f.Context(), id))
	}
	f.wantHead(table.Head{})
}

func testDeleteBlob(f fixture) {
	stored, absent, data := f.blob(1), f.blob(2), randomBytes(1, 200*table.ChunkBytes)
	f.putBlob(stored, data)
	for _, id := range []table.BlobID{stored, absent, stored} {
		f.must(f.db.DeleteBlob(f.Context(), id))
		f.wantMissing(id, 0, 1)
		f.putBlob(id, data)
		f.wantMissing(id, 0, 1)
		f.wantMissing(id, 199, 200)
	}
}

// testDeleteDuringUpload deletes a blob as soon as its first chunk is visible.
func testDeleteDuringUpload(f fixture) {
	const chunks = 1024
	id, uploaded := f.blob(1), make(chan error, 1)
	go func() { uploaded <- f.db.PutBlob(f.Context(), id, randomBytes(1, chunks*table.ChunkBytes)) }()
	for len(uploaded) == 0 {
		if _, err := f.db.ReadBlob(f.Context(), id, 0, 1); err == nil {
			break
		}
	}
	f.must(f.db.DeleteBlob(f.Context(), id))
	f.must(<-uploaded)
	for i := 0; i < chunks; i += 31 {
		f.wantMissing(id, i, i+1)
	}
}

func testHeartbeats(f fixture) {
	put := func(node, process, value string, timestamp int64) table.Heartbeat {
		h := table.Heartbeat{Node: node, Process: process, Value: []byte(value), Timestamp: timestamp}
		f.must(f.db.PutHeartbeat(f.Context(), h))
		return h
	}
	remove := func(h table.Heartbeat, timestamp int64) {
		f.must(f.db.DeleteHeartbeat(f.Context(), h.Node, h.Process, timestamp))
	}
	f.wantHeartbeats()
	future := 2 * time.Now().UnixMilli()
	other := put("a\xff", "1", "other", future)
	second := put("a", "2", "second", 5)
	put("a", "1", "replaced", 8)
	first := put("a", "1", "first", 10)
	put("a", "1", "late", 9)
	f.wantHeartbeats(first, second, other)

	remove(first, 8)
	remove(other, future)
	f.wantHeartbeats(first, second)
	remove(first, 10) // must not reveal an earlier heartbeat
	f.wantHeartbeats(second)
	first = put("a", "1", "again", 11)
	remove(second, 5)
	f.wantHeartbeats(first)
}

// testAliasing overwrites arguments and results after each call.
func testAliasing(f fixture) {
	owner, u := []byte("owner"), setSlot(0, "data")
	_, err := f.db.Acquire(f.Context(), f.shard, 0, table.Token{1}, owner)
	f.must(err)
	fence := f.update(table.Fence{Epoch: 1, Token: table.Token{1}}, u, true)
	written := []byte("blob")
	f.putBlob(f.blob(1), written)

	head, err := f.db.ReadHead(f.Context(), f.shard)
	f.must(err)
	slots, err := f.db.ReadSlots(f.Context(), f.shard, 0, 1)
	f.must(err)
	read, err := f.db.ReadBlob(f.Context(), f.blob(1), 0, 1)
	f.must(err)
	for _, data := range [][]byte{owner, u.State, u.Slots[0].Data, written, head.Owner, head.State, slots[0], read} {
		clear(data)
	}
	f.wantHead(table.Head{Fence: fence, Owner: []byte("owner"), State: []byte("data")})
	f.wantSlots(0, []byte("data"))
	f.wantChunks(f.blob(1), 0, 1, []byte("blob"))
}

func testCanceledContext(f fixture) {
	ctx, cancel := context.WithCancel(f.Context())
	cancel()
	errorOf := func(_ any, err error) error { return err }
	for method, err := range map[string]error{
		"Now":             errorOf(f.db.Now(ctx)),
		"ReadHead":        errorOf(f.db.ReadHead(ctx, f.shard)),
		"ReadHeadSerial":  errorOf(f.db.ReadHeadSerial(ctx, f.shard)),
		"ReadSlots":       errorOf(f.db.ReadSlots(ctx, f.shard, 0, 1)),
		"Acquire":         errorOf(f.db.Acquire(ctx, f.shard, 0, table.Token{1}, nil)),
		"Update":          errorOf(f.db.Update(ctx, f.shard, table.Fence{}, setSlot(0, "data"))),
		"PutBlob":         f.db.PutBlob(ctx, f.blob(1), []byte("blob")),
		"ReadBlob":        errorOf(f.db.ReadBlob(ctx, f.blob(1), 0, 1)),
		"DeleteBlob":      f.db.DeleteBlob(ctx, f.blob(1)),
		"PutHeartbeat":    f.db.PutHeartbeat(ctx, table.Heartbeat{Node: "a", Process: "1", Value: []byte{1}, Timestamp: 1}),
		"ReadHeartbeats":  errorOf(f.db.ReadHeartbeats(ctx)),
		"DeleteHeartbeat": f.db.DeleteHeartbeat(ctx, "a", "1", 1),
	} {
		if !errors.Is(err, context.Canceled) || errors.Is(err, table.ErrMissingChunk) {
			f.Errorf("%s returned %v, want context.Canceled", method, err)
		}
	}
}
