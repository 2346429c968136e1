package script

import (
	"iter"
	"math"
	"sort"

	lua "github.com/yuin/gopher-lua"
)

// By default, a lua.LTable keeps every integer key below 2^26 in its array, so t[5000000] = 1 allocates 80 MB.
// Its methods also skip any number of nil elements in one call. This file therefore maintains three invariants:
//
//   - The array holds the keys from 1 to its length, and never shrinks. All other keys are in the hash part.
//   - The key after the end of the array is absent.
//   - The array holds hole instead of nil, so Len returns the array's length in constant time.
//
// As a result, gopher-lua's own instructions read string keys correctly, but not integer keys.
var hole lua.LValue = &lua.LUserData{}

// deletions records the keys deleted from a table's hash part, which gopher-lua visits again in each traversal.
type deletions struct {
	steps  int        // the cost of visiting the keys
	cursor lua.LValue // the key that the latest traversal has reached
}

// emptyTable preallocates both parts. Otherwise gopher-lua allocates 32 entries for each, and Next
// mishandles integer keys.
func (vm *VM) emptyTable(capacity int) *lua.LTable { return vm.root.CreateTable(max(capacity, 1), 1) }

func (vm *VM) newTable(capacity int) *lua.LTable {
	vm.charge(tableSteps)
	return vm.emptyTable(capacity)
}

// newRecord returns a table with one field, such as {err = "..."}.
func (vm *VM) newRecord(key string, value lua.LValue) *lua.LTable {
	t := vm.newTable(0)
	vm.rawSet(t, lua.LString(key), value)
	return t
}

// setStrings replaces the contents of t with a list.
func (vm *VM) setStrings(t *lua.LTable, list []string) {
	*t = *vm.root.CreateTable(max(len(list), 1), 0)
	for _, s := range list {
		t.Append(lua.LString(s))
	}
}

// arrayIndex returns key as an integer if it is between 1 and limit, and otherwise zero.
func arrayIndex(key lua.LValue, limit int) int {
	if x, ok := key.(lua.LNumber); ok && x >= 1 && x <= lua.LNumber(limit) && x == lua.LNumber(int(x)) {
		return int(x)
	}
	return 0
}

func (vm *VM) rawGet(t *lua.LTable, key lua.LValue) lua.LValue {
	if i := arrayIndex(key, t.Len()); i > 0 {
		return vm.element(t, i)
	}
	vm.charge(2)
	vm.chargeCompare(key)
	return t.RawGetH(key)
}

// element returns t[i] without metamethods.
func (vm *VM) element(t *lua.LTable, i int) lua.LValue {
	vm.charge(1)
	switch value := t.RawGetInt(i); value {
	case hole:
		return lua.LNil
	case lua.LNil:
		return vm.rawGet(t, lua.LNumber(i))
	default:
		return value
	}
}

// rawSet sets t[key] without metamethods. The caller must check that t is writable.
func (vm *VM) rawSet(t *lua.LTable, key, value lua.LValue) {
	if i := arrayIndex(key, t.Len()+1); i > 0 {
		if i <= t.Len() || value != lua.LNil {
			vm.setElement(t, i, value)
		}
		return
	}
	if key == lua.LNil {
		vm.fail("table index is nil")
	} else if x, ok := key.(lua.LNumber); ok && math.IsNaN(float64(x)) {
		vm.fail("table index is NaN")
	}
	switch exists := vm.rawGet(t, key) != lua.LNil; {
	case value != lua.LNil:
		if !exists {
			vm.charge(entrySteps)
		}
		vm.chargeCompare(key)
		t.RawSetH(key, value)
	case exists:
		vm.deleteKey(t, key)
	}
}

// deleteKey removes a key from the hash part.
func (vm *VM) deleteKey(t *lua.LTable, key lua.LValue) {
	if vm.deleted == nil {
		vm.deleted = make(map[*lua.LTable]*deletions)
	}
	if vm.deleted[t] == nil {
		vm.charge(tableSteps)
		vm.deleted[t] = &deletions{}
	}
	text, _ := key.(lua.LString)
	vm.deleted[t].steps += 1 + len(text)/bytesPerStep
	vm.charge(4)
	t.RawSetH(key, lua.LNil)
}

// setElement is rawSet for an integer key, except that nil can extend the array, as in the constructor {1, nil, 3}.
func (vm *VM) setElement(t *lua.LTable, i int, value lua.LValue) {
	vm.charge(1)
	size := t.Len()
	if i < 1 || i > size+1 {
		vm.rawSet(t, lua.LNumber(i), value)
		return
	}
	if value == lua.LNil {
		value = hole
	}
	if i <= size {
		t.RawSetInt(i, value)
		return
	}
	for value != lua.LNil { // also move the keys that now follow the array
		vm.charge(slotSteps)
		t.Append(value)
		following := lua.LValue(lua.LNumber(t.Len() + 1))
		if value = t.RawGetH(following); value != lua.LNil {
			vm.deleteKey(t, following)
		}
	}
}

// length returns #t. If the array ends with a hole, it finds the end of the elements by binary search, as Lua does.
func length(t *lua.LTable) int {
	low, high := 0, t.Len()
	if t.RawGetInt(high) != hole {
		return high
	}
	for high-low > 1 {
		if middle := (low + high) / 2; t.RawGetInt(middle) == hole {
			high = middle
		} else {
			low = middle
		}
	}
	return low
}

// nextEntry returns the entry after a key, or the first entry if the key is nil. It returns a nil key at the end.
func (vm *VM) nextEntry(t *lua.LTable, key lua.LValue) (_, value lua.LValue) {
	deleted := vm.deleted[t]
	if deleted != nil && (key == lua.LNil || key != deleted.cursor) {
		vm.charge(deleted.steps) // once for each traversal
	}
	for value = hole; value == hole; {
		vm.charge(3)
		vm.chargeCompare(key)
		key, value = t.Next(key)
	}
	vm.chargeCompare(key)
	if deleted != nil {
		deleted.cursor = key
	}
	return key, value
}

func (vm *VM) entries(t *lua.LTable) iter.Seq2[lua.LValue, lua.LValue] {
	return func(yield func(key, value lua.LValue) bool) {
		for key, value := vm.nextEntry(t, lua.LNil); key != lua.LNil && yield(key, value); {
			key, value = vm.nextEntry(t, key)
		}
	}
}

func (vm *VM) baseNext() int {
	t, key := vm.tableArg(1), vm.l.Get(2)
	if key != lua.LNil && arrayIndex(key, t.Len()) == 0 && vm.deleted[t] == nil && vm.rawGet(t, key) == lua.LNil {
		vm.throw(lua.LString("invalid key to 'next'"))
	}
	if key, value := vm.nextEntry(t, key); key != lua.LNil {
		return vm.results(key, value)
	}
	return vm.results(lua.LNil)
}

var tableLibrary = library{
	"concat": (*VM).tableConcat,
	"getn":   func(vm *VM) int { return vm.results(lua.LNumber(length(vm.tableArg(1)))) },
	"insert": (*VM).tableInsert,
	"maxn":   (*VM).tableMaxN,
	"remove": (*VM).tableRemove,
	"sort":   (*VM).tableSort,
}

func (vm *VM) tableConcat() int {
	t, separator := vm.tableArg(1), ""
	if vm.hasArg(2) {
		separator = vm.stringArg(2)
	}
	var parts []string
	for i, last := vm.optionalIntArg(3, 1), vm.optionalIntArg(4, length(t)); i <= last; i++ {
		vm.charge(slotSteps)
		v := vm.element(t, i)
		s, ok := vm.toString(v)
		if !ok {
			vm.fail("invalid value (%s) at index %d in table for 'concat'", v.Type(), i)
		}
		parts = append(parts, s)
	}
	return vm.results(vm.join(parts, separator))
}

func (vm *VM) tableInsert() int {
	t := vm.tableArg(1)
	vm.checkWritable(t)
	end := length(t) + 1
	position := end
	if args := vm.l.GetTop(); args == 3 {
		position = vm.intArg(2)
	} else if args != 2 {
		vm.fail("wrong number of arguments to 'insert'")
	}
	for i := end; i > position; i-- {
		vm.setElement(t, i, vm.element(t, i-1))
	}
	vm.setElement(t, position, vm.l.Get(-1))
	return 0
}

func (vm *VM) tableRemove() int {
	t := vm.tableArg(1)
	end := length(t)
	position := vm.optionalIntArg(2, end)
	if position < 1 || position > end {
		return 0
	}
	vm.checkWritable(t)
	vm.charge((t.Len() - position) / 8)
	removed := vm.element(t, position)
	t.Remove(position)
	t.Insert(end, hole) // restores the positions of later elements and the array's length
	return vm.results(removed)
}

func (vm *VM) tableMaxN() int {
	var largest lua.LNumber
	for key := range vm.entries(vm.tableArg(1)) {
		if x, ok := key.(lua.LNumber); ok {
			largest = max(largest, x)
		}
	}
	return vm.results(largest)
}

func (vm *VM) tableSort() int {
	t, less := vm.tableArg(1), vm.l.Get(2)
	if less != lua.LNil && less.Type() != lua.LTFunction {
		vm.failArgType(2, "function")
	}
	array := make([]lua.LValue, length(t)) // empty for read-only tables
	vm.charge(tableSteps + 2*len(array))
	for i := range array {
		array[i] = vm.element(t, i+1)
	}
	sort.Slice(array, func(i, j int) bool {
		if less != lua.LNil {
			return lua.LVAsBool(vm.call(less, array[i], array[j]))
		}
		vm.charge(2)
		vm.chargeCompare(array[i])
		return vm.l.LessThan(array[i], array[j])
	})
	for i, value := range array {
		vm.setElement(t, i+1, value)
	}
	return 0
}
