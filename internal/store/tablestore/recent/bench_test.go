package recent

import (
	"math/rand/v2"
	"strconv"
	"testing"
)

type named struct {
	name string
	n    [5]int
}

// BenchmarkGet finds values among a million, one by one and many at once.
func BenchmarkGet(b *testing.B) {
	const values = 1_000_000
	m := New(Config[string, named]{Most: values, Key: func(v *named) string { return v.name }})
	for i := range values {
		m.Put(named{name: "counter:" + strconv.Itoa(i)})
	}
	keys := make([]string, 1<<20)
	for i := range keys {
		keys[i] = "counter:" + strconv.Itoa(rand.IntN(values))
	}
	b.Run("one", func(b *testing.B) {
		for i := range b.N {
			m.Get(keys[i%len(keys)]).n[0]++
		}
	})
	b.Run("many", func(b *testing.B) {
		for i := 0; i < b.N; i += 1000 {
			from := i % (len(keys) - 1000)
			m.GetAll(1000, func(i int) string { return keys[from+i] }, func(_ int, v *named) { v.n[0]++ })
		}
	})
}
