package migrate

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
)

// mustMirror migrates with Mirror. It returns the number of writes, and the number of requests to both clusters.
func mustMirror(t *testing.T, from, to *cluster) (written, requests int64) {
	t.Helper()
	var count atomic.Int64
	for _, c := range []*cluster{from, to} {
		c.fault.Store(new(func(*http.Request, func()) { count.Add(1) }))
	}
	totals, differences, err := migrate(t, Config{From: from.Client, To: to.Client, Mirror: true})
	if err != nil {
		t.Fatal(err, differences)
	}
	return totals.Written, count.Load()
}

// TestManySmallCollections checks that small sets and hashes share requests, whether they are new, changed or unchanged.
func TestManySmallCollections(t *testing.T) {
	t.Parallel()
	const n = 300
	from, to := newEmbedded(t), newTableStore(t)
	for run, value := range []int64{1, 2, 2} {
		var ops []client.Op
		for i := range n {
			hash := fmt.Sprint(hidden, "h/", i)
			ops = append(ops, setField("t", hash, "f", value), setField("t", hash, "g", value),
				addItem("t", fmt.Sprint("s/", i), fmt.Sprint(value)))
		}
		from.mustDo(ops...)
		if _, requests := mustMirror(t, from, to); requests >= n {
			t.Errorf("run %d: got %d requests for %d sets and as many hashes, want fewer", run, requests, n)
		}
	}
	mustEqual(t, from, to)
}

// TestMirrorLargeHash checks that Mirror writes only the fields that differ, and the expiry.
func TestMirrorLargeHash(t *testing.T) {
	t.Parallel()
	for name, newTarget := range targets {
		t.Run(name, func(t *testing.T) {
			const hash = hidden + "ids"
			setFields := func(n int, value int64) (ops []client.Op) {
				for i := range n {
					ops = append(ops, setField("t", hash, fmt.Sprint(i), value))
				}
				return ops
			}
			from, to := newEmbedded(t), newTarget(t)
			for i, changes := range [][]client.Op{
				setFields(3*batchOps, 1),
				nil,
				setFields(1, 2),
				{{Kind: client.KindRemoveField, Tenant: "t", Name: hash, Member: "500"}},
				append(setFields(batchOps+1, 3), setField("t", hash, "10 new", 1)),
			} {
				changes = append(changes, expire("t", hash, time.Hour+time.Duration(i)*time.Second))
				from.mustDo(changes...)
				if written, _ := mustMirror(t, from, to); written != int64(len(changes)) {
					t.Errorf("run %d: got %d writes, want %d", i, written, len(changes))
				}
				mustEqual(t, from, to)
			}
		})
	}
}

// onFirstExpire calls fault for the first request to c that sets an expiry.
func (c *cluster) onFirstExpire(fault func(r *http.Request, serve func())) {
	var done atomic.Bool
	c.fault.Store(new(func(r *http.Request, serve func()) {
		body, _ := io.ReadAll(r.Body) // an error fails the request
		r.Body = io.NopCloser(bytes.NewReader(body))
		if bytes.Contains(body, []byte(`"op":"expire"`)) && !done.Swap(true) {
			fault(r, serve)
		}
	}))
}

// TestDelayedExpiry checks that a request from an interrupted run cannot lower an expiry that has since been raised.
func TestDelayedExpiry(t *testing.T) {
	const hash = hidden + "ids"
	from, to := newEmbedded(t), newEmbedded(t)
	from.mustDo(setField("t", hash, "f", 1), expire("t", hash, time.Hour))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	held := make(chan *http.Request, 1)
	to.onFirstExpire(func(r *http.Request, _ func()) {
		held <- r.Clone(context.Background())
		cancel()
		panic(http.ErrAbortHandler)
	})
	if _, err := Run(ctx, Config{From: from.Client, To: to.Client}); ctx.Err() == nil {
		t.Fatalf("got %v, want an interrupted run", err)
	}
	from.mustDo(expire("t", hash, 2*time.Hour))
	mustMirror(t, from, to)
	to.deliver(<-held)
	mustEqual(t, from, to)
}

// TestGuardedWriteFaults checks that guarded writes complete after their atomic batch has failed.
func TestGuardedWriteFaults(t *testing.T) {
	for name, fault := range map[string]func(from, to *cluster, serve func()){
		"request lost": func(_, _ *cluster, _ func()) { panic(http.ErrAbortHandler) },
		"response lost": func(_, _ *cluster, serve func()) {
			serve()
			panic(http.ErrAbortHandler)
		},
		"one hash expired": func(from, to *cluster, _ func()) {
			from.mustDo(deleteOp("t", "b"))
			to.mustDo(deleteOp("t", "b"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			from, to := newEmbedded(t), newEmbedded(t)
			for _, hash := range []string{"a", "b", "c"} {
				from.mustDo(setField("t", hash, "f", 2), expire("t", hash, time.Hour))
				to.mustDo(setField("t", hash, "f", 1), setField("t", hash, "g", 1))
			}
			to.onFirstExpire(func(_ *http.Request, serve func()) { fault(from, to, serve) })
			if _, differences, err := migrate(t, Config{From: from.Client, To: to.Client, Mirror: true}); err != nil {
				t.Fatal(err, differences)
			}
			mustEqual(t, from, to)
		})
	}
}
