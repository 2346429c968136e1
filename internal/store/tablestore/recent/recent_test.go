package recent

import (
	"math/rand/v2"
	"testing"
)

type value struct {
	key  int
	text string
}

func (v *value) id() int { return v.key }

func TestMap(t *testing.T) {
	m := New(Config[int, value]{Most: 20, Key: (*value).id})
	for i := range 20 {
		m.Put(value{i, ""})
	}
	if m.Forgot() {
		t.Errorf("something was forgotten among %d", m.Len())
	}
	for i := range 1000 {
		if v := m.Get(0); v == nil {
			t.Fatalf("0 was forgotten after %d others, though it is used", i)
		}
		m.Put(value{i, "new"})
	}
	if m.Peek(1) != nil || !m.Forgot() || m.Len() != 20 {
		t.Errorf("%d are remembered, 1 among them: %v", m.Len(), m.Peek(1))
	}
	if v := m.Peek(0); v == nil || v.text != "new" {
		t.Errorf("0 is %v", v)
	}
}

// TestStays: what can't be forgotten yet makes more room, stays where it is, and is forgotten later.
func TestStays(t *testing.T) {
	busy, asked := true, 0
	m := New(Config[int, value]{Most: 10, Key: (*value).id, Stays: func(v *value) bool {
		asked++
		return busy && v.key < 100
	}})
	var at [100]*value
	for i := range 1000 {
		if v := m.Put(value{i, ""}); i < len(at) {
			at[i] = v
		}
	}
	for i, v := range at {
		if m.Peek(i) != v || v.key != i {
			t.Fatalf("%d is %v", i, v)
		}
	}
	size := m.Len()
	if size > 150 || asked > 10_000 {
		t.Errorf("%d are remembered, and %d were asked whether they stay", size, asked)
	}
	busy = false
	for i := range 1000 {
		m.Put(value{1000 + i, ""})
	}
	if m.Len() != size {
		t.Errorf("%d are remembered, and not %d", m.Len(), size)
	}
	n := 0
	for v := range m.All() {
		if n++; v.key < 1000 {
			t.Errorf("%d was not forgotten", v.key)
		}
	}
	if n != size {
		t.Errorf("%d of %d", n, size)
	}
}

// TestLikeMap: what is remembered is what was put last, also where many keys have one hash.
func TestLikeMap(t *testing.T) {
	for _, hashes := range []uint32{1, 3, 100, 1 << 20} {
		m := New(Config[int, value]{Most: 100, Key: (*value).id})
		m.hash = func(k int) uint32 { return uint32(k) % hashes }
		all := make(map[int]string)
		for range 20_000 {
			v := value{rand.IntN(300), string(rune('a' + rand.IntN(26)))}
			if got := m.Get(v.key); got != nil && got.text != all[v.key] {
				t.Fatalf("%d is %q, and not %q", v.key, got.text, all[v.key])
			}
			m.Put(v)
			all[v.key] = v.text
			if got := m.Peek(v.key); got == nil || *got != v {
				t.Fatalf("%v is %v", v, got)
			}
		}
		if m.Len() != 100 {
			t.Errorf("%d are remembered", m.Len())
		}
	}
}

// TestAllStay: to hold ever more that stays costs little.
func TestAllStay(t *testing.T) {
	const values = 300_000
	asked := 0
	m := New(Config[int, value]{Most: 1000, Key: (*value).id, Stays: func(v *value) bool {
		asked++
		return true
	}})
	for i := range values {
		m.Put(value{i, ""})
	}
	if m.Len() != values || asked > 10*values {
		t.Errorf("%d are remembered, and %d were asked whether they stay", m.Len(), asked)
	}
}

// TestBesideThoseThatStay: values that can't be forgotten take no room from others, nor do more and more of these
// remain where they lie together.
func TestBesideThoseThatStay(t *testing.T) {
	const stay, most = 100_000, 1000
	m := New(Config[int, value]{Most: most, Key: (*value).id, Stays: func(v *value) bool { return v.key < stay }})
	for i := range 3_000_000 {
		m.Put(value{i, ""})
		if i > 2*stay && i%100_000 == 0 && m.Peek(i-most/4) == nil {
			t.Errorf("%d was forgotten after %d others", i-most/4, most/4)
		}
	}
	if m.Len() > (stay+most)/2*3 {
		t.Errorf("%d are remembered", m.Len())
	}
}
