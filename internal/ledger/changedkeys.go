package ledger

import "github.com/tidwall/btree"

// changedKeys is a sorted map of the names or items that a change set has modified. An item's value is the value
// to store: nil for a removed item, empty for an item of a set, and an encoded number for a field of a hash. Names have no value.
type changedKeys struct{ tree *btree.BTreeG[changedKey] }

// changedKey is an element of changedKeys. head holds the first 16 bytes of key, so that most comparisons need not load
// the string. With random keys, those loads would miss the CPU cache and dominate the cost of an insertion.
type changedKey struct {
	head  [2]uint64
	key   string
	value []byte
}

func newChangedKey(key string, value []byte) changedKey {
	var head [16]byte
	copy(head[:], key)
	return changedKey{[2]uint64{abbreviateKey(head[:]), abbreviateKey(head[8:])}, key, value}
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

func (c *changedKeys) get(key string) (value []byte, found bool) {
	x, found := c.tree.Get(newChangedKey(key, nil))
	return x.value, found
}

// set returns the previous value of key. It retains key and value.
func (c *changedKeys) set(key string, value []byte) (before []byte, replaced bool) {
	x, replaced := c.tree.Set(newChangedKey(key, value))
	return x.value, replaced
}

func (c *changedKeys) delete(key string) { c.tree.Delete(newChangedKey(key, nil)) }

// all iterates over the map in key order.
func (c *changedKeys) all(yield func(key string, value []byte) bool) {
	c.tree.Scan(func(x changedKey) bool { return yield(x.key, x.value) })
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

func (it *changedKeyIter) Seek(key string) bool { return it.IterG.Seek(newChangedKey(key, nil)) }
func (it *changedKeyIter) Key() string          { return it.Item().key }
