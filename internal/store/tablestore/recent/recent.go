// Package recent is how a node forgets what it can find out again. All packages of the store
// that remember something of names use it.
package recent

import (
	"hash/maphash"
	"iter"
)

// Map remembers values, each of which holds its own key, and forgets some that were not used
// lately when there are too many. There may be millions: so the garbage collector finds no pointers in
// the index, and a value lies where it was put until it is forgotten. It is not safe for concurrent use.
type Map[K comparable, V any] struct {
	Config[K, V]
	hash   func(K) uint32
	index  index
	chunks []*[chunk]entry[V]
	size   uint32 // places that hold something
	forgot bool
	// hand is the place that was looked at last for something to forget, and stayed how many could not be
	// forgotten since it was at the first one. The circle before that tells the limit of size.
	hand, stayed uint32
	limit        int
	touched      byte // so that it is read
}

// Config of a Map. Most and Key are required.
type Config[K comparable, V any] struct {
	// Most is how many values are remembered, beside those that stay.
	Most int
	// Key returns a value's key, which never changes.
	Key func(*V) K
	// Stays says of a value that it can't be forgotten yet, if it is not nil. Its memory is kept for others.
	Stays func(*V) bool
	// Touch reads a byte of what a value points to and callers of GetAll will need, if it is not nil.
	Touch func(*V) byte
}

type entry[V any] struct {
	value V
	used  bool // since the hand has passed
}

const (
	chunk = 256
	// So many values are looked at, mostly, for one that can be forgotten, and of those that can be so many for
	// one that was not used lately.
	mostLooked, mostUsed = 1000, 16
	// together is how many values GetAll has the processor fetch at once.
	together = 64
)

// New returns an empty Map.
func New[K comparable, V any](c Config[K, V]) *Map[K, V] {
	seed := maphash.MakeSeed()
	return &Map[K, V]{Config: c, limit: c.Most, hash: func(k K) uint32 { return uint32(maphash.Comparable(seed, k)) }}
}

func (m *Map[K, V]) at(place uint32) *entry[V] { return &m.chunks[(place-1)/chunk][(place-1)%chunk] }

// is returns what lies in a place, nil if that is nothing or has another key.
func (m *Map[K, V]) is(place uint32, k K) *entry[V] {
	if place > 0 {
		if e := m.at(place); m.Key(&e.value) == k {
			return e
		}
	}
	return nil
}

func (m *Map[K, V]) find(tag uint32, k K) *entry[V] {
	for at, place := m.index.find(tag); place > 0; at, place = m.index.next(tag, at) {
		if e := m.is(place, k); e != nil {
			return e
		}
	}
	return nil
}

// Get returns what is remembered under a key, nil for nothing, which counts as a use.
func (m *Map[K, V]) Get(k K) *V {
	e := m.find(m.hash(k), k)
	if e == nil {
		return nil
	}
	e.used = true
	return &e.value
}

// GetAll calls f with what is remembered under each of n keys, as Get returns it. f may put values. The
// processor then waits for memory of many values at once, and not several times for each.
func (m *Map[K, V]) GetAll(n int, key func(int) K, f func(int, *V)) { m.all(n, key, true, f) }

// PeekAll does the same, and does not count as a use.
func (m *Map[K, V]) PeekAll(n int, key func(int) K, f func(int, *V)) { m.all(n, key, false, f) }

func (m *Map[K, V]) all(n int, key func(int) K, use bool, f func(int, *V)) {
	var tags, places [together]uint32
	for from := 0; from < n; from += together {
		some := places[:min(together, n-from)]
		for i := range some {
			tags[i] = m.hash(key(from + i))
		}
		for i := range some {
			_, some[i] = m.index.find(tags[i])
		}
		for i, place := range some {
			if e := m.is(place, key(from+i)); e == nil { // mostly it is; the keys are fetched here, all at once
				some[i] = 0
			} else if m.Touch != nil {
				m.touched += m.Touch(&e.value)
			}
		}
		for i, place := range some {
			k := key(from + i)
			e := m.is(place, k)
			if e == nil {
				e = m.find(tags[i], k)
			}
			if e == nil {
				f(from+i, nil)
				continue
			}
			e.used = e.used || use
			f(from+i, &e.value)
		}
	}
}

// Peek returns what is remembered under a key, nil for nothing, and does not count as a use.
func (m *Map[K, V]) Peek(k K) *V {
	e := m.find(m.hash(k), k)
	if e == nil {
		return nil
	}
	return &e.value
}

// Put remembers a value, in place of one that has the same key, and returns where.
func (m *Map[K, V]) Put(v V) *V {
	k := m.Key(&v)
	tag := m.hash(k)
	e := m.find(tag, k)
	if e == nil {
		place := m.place()
		m.index.put(tag, place)
		e = m.at(place)
	}
	e.value, e.used = v, true
	return &e.value
}

// place returns one for a new value.
func (m *Map[K, V]) place() uint32 {
	used := 0
	for looked := 0; int(m.size) >= m.limit && looked < 2*int(m.size); looked++ {
		if looked >= mostLooked && int(m.size) < m.limit/8*9 {
			break // a few more, for now
		}
		if m.hand == m.size {
			m.limit = m.Most + int(m.stayed)/4*5 // some more soon
			m.hand, m.stayed = 0, 0
			continue
		}
		m.hand++
		e := m.at(m.hand)
		if m.Stays != nil && m.Stays(&e.value) {
			m.stayed++
			continue
		}
		if e.used && used < mostUsed {
			e.used = false
			used++
			continue
		}
		tag := m.hash(m.Key(&e.value))
		m.index.remove(tag, m.hand)
		m.forgot = true
		return m.hand
	}
	if m.size%chunk == 0 {
		m.chunks = append(m.chunks, new([chunk]entry[V]))
	}
	m.size++
	return m.size
}

// Forgot reports whether anything was forgotten yet.
func (m *Map[K, V]) Forgot() bool { return m.forgot }

// Len returns how many values there are.
func (m *Map[K, V]) Len() int { return int(m.size) }

// All returns all values. None may be put meanwhile.
func (m *Map[K, V]) All() iter.Seq[*V] {
	return func(yield func(*V) bool) {
		for place := uint32(1); place <= m.size; place++ {
			if !yield(&m.at(place).value) {
				return
			}
		}
	}
}
