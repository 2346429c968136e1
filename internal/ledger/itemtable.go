package ledger

import (
	"hash/maphash"
	"strings"

	"github.com/quipudb/quipu/internal/ledger/bloom"
)

// itemTable is a hash table of the items and fields that one change set has modified.
type itemTable struct {
	slotTable // refers to entries
	// entries is in insertion order. A checkpoint reads it without the ledger's lock, so listings must not modify it.
	entries []changedItem
}

type changedItem struct {
	set     setKey
	item    string
	value   []byte // nil for a removed item, empty for an item of a set, and an encoded number for a field
	changed bool   // false if all changes were rolled back
}

// newItemTable returns an empty table sized for capacity items.
func newItemTable(capacity int) itemTable {
	return itemTable{newSlotTable(capacity), make([]changedItem, 0, capacity)}
}

// itemSeed keeps clients from forcing collisions.
var itemSeed = maphash.MakeSeed()

// itemHash hashes an item for itemTable.
func itemHash(set uint64, item string) uint64 { return withSetID(maphash.String(itemSeed, item), set) }

func withSetID(hash, set uint64) uint64 { return bloom.Mix(hash^set, 0x9e3779b97f4a7c15) }

// find returns the index of an item's entry.
func (t *itemTable) find(hash uint64, set setKey, item string) (index uint32, ok bool) {
	for index := range t.candidates(hash) {
		if e := &t.entries[index]; e.set == set && e.item == item {
			return index, true
		}
	}
	return 0, false
}

// get returns the new value of an item, if it has changed.
func (t *itemTable) get(hash uint64, set setKey, item string) (value []byte, changed bool) {
	if index, ok := t.find(hash, set, item); ok {
		return t.entries[index].value, t.entries[index].changed
	}
	return nil, false
}

// add inserts an unchanged entry for an item that has no entry, and returns its index. It copies item.
func (t *itemTable) add(hash uint64, set setKey, item string) (index uint32) {
	index = uint32(len(t.entries))
	t.entries = append(t.entries, changedItem{set: set, item: strings.Clone(item)})
	t.insert(hash, index)
	return index
}
