package ledger

import (
	"math"

	"github.com/tidwall/btree"

	"github.com/quipudb/quipu/internal/ledger/kv"
)

// sortedKeys holds the names or items that a change set has modified, for listings. G identifies a group of keys that
// are listed together: a keyspace or a set. Keeping the keys in order would be the main cost of a write, so a group is
// sorted only when it is listed.
type sortedKeys[G comparable] struct {
	groups   map[G]keyGroup
	unsorted []unsortedKey // the linked lists of all groups, so that a small group needs no allocation
}

// keyGroup holds the keys of one group. Each key is either sorted or unsorted.
type keyGroup struct {
	unsorted uint32                   // head of a linked list: 1 + an index in sortedKeys.unsorted, or 0 at the end
	sorted   *btree.BTreeG[sortedKey] // nil until the first listing. From then on, new keys are sorted at once.
}

type unsortedKey struct {
	key  string
	next uint32 // like keyGroup.unsorted
}

// sortedKey is an element of a B-tree. head holds the first 16 bytes of key, so that most comparisons need not load
// the string. With random keys, those loads would miss the CPU cache and dominate the cost of an insertion.
type sortedKey struct {
	head [2]uint64
	key  string
}

func newSortedKey(key string) sortedKey {
	var head [16]byte
	copy(head[:], key)
	return sortedKey{[2]uint64{kv.Abbreviate(head[:]), kv.Abbreviate(head[8:])}, key}
}

func lessKey(a, b sortedKey) bool {
	switch {
	case a.head[0] != b.head[0]:
		return a.head[0] < b.head[0]
	case a.head[1] != b.head[1]:
		return a.head[1] < b.head[1]
	default:
		return a.key < b.key
	}
}

// newSortedKeys returns an empty sortedKeys with room for capacity keys.
func newSortedKeys[G comparable](capacity int) sortedKeys[G] {
	return sortedKeys[G]{groups: make(map[G]keyGroup), unsorted: make([]unsortedKey, 0, capacity)}
}

// add adds a key to a group, and reports whether the group is new. It retains key.
func (s *sortedKeys[G]) add(group G, key string) (isNewGroup bool) {
	g, exists := s.groups[group]
	if g.sorted != nil {
		g.sorted.Set(newSortedKey(key))
		return false
	}
	s.unsorted = append(s.unsorted, unsortedKey{key, g.unsorted})
	s.groups[group] = keyGroup{unsorted: uint32(len(s.unsorted))}
	return !exists
}

// sortSome sorts up to n further keys of a group, and reports whether all are sorted.
func (s *sortedKeys[G]) sortSome(group G, n int) bool {
	g := s.groups[group]
	if g.unsorted == 0 {
		return true
	}
	if g.sorted == nil {
		g.sorted = btree.NewBTreeGOptions(lessKey, btree.Options{Degree: 16, NoLocks: true})
	}
	for ; n > 0 && g.unsorted != 0; n-- {
		k := s.unsorted[g.unsorted-1]
		g.sorted.Set(newSortedKey(k.key))
		g.unsorted = k.next
	}
	s.groups[group] = g
	return g.unsorted == 0
}

// iter sorts the remaining keys of a group, and returns an iterator over all of them. It returns nil if there are none.
func (s *sortedKeys[G]) iter(group G) nameIter {
	s.sortSome(group, math.MaxInt)
	sorted := s.groups[group].sorted
	if sorted == nil {
		return nil
	}
	return &sortedKeyIter{sorted.Iter()}
}

// sortedKeyIter implements nameIter.
type sortedKeyIter struct{ btree.IterG[sortedKey] }

func (it *sortedKeyIter) Seek(key string) bool { return it.IterG.Seek(newSortedKey(key)) }
func (it *sortedKeyIter) Key() string          { return it.Item().key }
