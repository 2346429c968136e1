package ledger

import "github.com/tidwall/btree"

// changedKeys is a sorted map of the names or items that a change set has added (true) or removed (false).
type changedKeys struct{ tree *btree.BTreeG[changedKey] }

// changedKey is an element of changedKeys. head holds the first 16 bytes of key, so that most comparisons need not load
// the string. With random keys, those loads would miss the CPU cache and dominate the cost of an insertion.
type changedKey struct {
	head  [2]uint64
	key   string
	added bool
}

func newChangedKey(key string, added bool) changedKey {
	var head [16]byte
	copy(head[:], key)
	return changedKey{[2]uint64{abbreviateKey(head[:]), abbreviateKey(head[8:])}, key, added}
}

func lessChanged(a, b changedKey) bool {
	switch {
	case a.head[0] != b.head[0]:
		return a.head[0] < b.head[0]
	case a.head[1] != b.head[1]:
		return a.head[1] < b.head[1]
	default:
		return a.key < b.key
	}
}

func newChangedKeys() *changedKeys {
	return &changedKeys{btree.NewBTreeGOptions(lessChanged, btree.Options{Degree: 16, NoLocks: true})}
}

func (c *changedKeys) get(key string) (added, found bool) {
	x, found := c.tree.Get(newChangedKey(key, false))
	return x.added, found
}

// set retains key, and returns its previous value.
func (c *changedKeys) set(key string, added bool) (before, replaced bool) {
	x, replaced := c.tree.Set(newChangedKey(key, added))
	return x.added, replaced
}

func (c *changedKeys) delete(key string) { c.tree.Delete(newChangedKey(key, false)) }

// all iterates over the map in key order.
func (c *changedKeys) all(yield func(key string, added bool) bool) {
	c.tree.Scan(func(x changedKey) bool { return yield(x.key, x.added) })
}

// iter returns an iterator over the keys, or nil if c is nil.
func (c *changedKeys) iter() nameIter {
	if c == nil {
		return nil
	}
	return &changedKeyIter{c.tree.Iter()}
}

// changedKeyIter implements nameIter.
type changedKeyIter struct{ btree.IterG[changedKey] }

func (it *changedKeyIter) Seek(key string) bool { return it.IterG.Seek(newChangedKey(key, false)) }
func (it *changedKeyIter) Key() string          { return it.Item().key }
