package client_test

import (
	"testing"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
)

func newUnconnectedCounter(t testing.TB) *client.BufferedCounter {
	b := newUnusedClient(t).NewBuffer(client.BufferConfig{FlushInterval: -1})
	t.Cleanup(func() { b.Close(t.Context()) }) // the context is canceled, so nothing is sent
	c, err := b.Counter("n", nil)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestIncDoesNotAllocate(t *testing.T) {
	c := newUnconnectedCounter(t)
	if n := testing.AllocsPerRun(1000, func() { c.Inc(); c.Add(5); c.AddDecimal(quipu.NewDecimal(0, 1)) }); n != 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
}

func BenchmarkInc(b *testing.B) {
	c := newUnconnectedCounter(b)
	b.Run("serial", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			c.Inc()
		}
	})
	b.Run("parallel", func(b *testing.B) {
		b.ReportAllocs()
		b.RunParallel(func(pb *testing.PB) {
			for pb.Next() {
				c.Inc()
			}
		})
	})
}
