package script

import (
	"math"
	"slices"
	"sort"
	"unsafe"

	lua "github.com/yuin/gopher-lua"
)

// table has the layout of lua.LTable, which TestInterpreterLayout verifies.
//
// The methods of lua.LTable keep every integer key below 2^26 in the array, so t[5000000] = 1 allocates 80 MB, and they scan tables in
// ways that cannot be charged. This file therefore manages the array itself. The array holds the keys from 1 to its length, including
// nil values, and never shrinks. All other keys are in the hash part, but the key len(array)+1 is always absent. As a result,
// gopher-lua's own instructions read string keys and the key 1 correctly, but no other integers.
type table struct {
	Metatable lua.LValue
	array     []lua.LValue
	dict      map[lua.LValue]lua.LValue
	strdict   map[string]lua.LValue
	keys      []lua.LValue       // of the hash part, in order of insertion, including deleted keys
	k2i       map[lua.LValue]int // positions in keys
}

func internals(t *lua.LTable) *table { return (*table)(unsafe.Pointer(t)) }

func (vm *VM) newTable(capacity int) *lua.LTable {
	vm.charge(tableSteps + 2*capacity)
	return vm.root.CreateTable(capacity, 0)
}

// newRecord returns a table with one field, such as {err = "..."}.
func (vm *VM) newRecord(key string, value lua.LValue) *lua.LTable {
	t := vm.newTable(0)
	vm.rawSet(t, lua.LString(key), value)
	return t
}

// setStrings fills an empty table.
func setStrings(t *lua.LTable, list []string) {
	in := internals(t)
	for _, s := range list {
		in.array = append(in.array, lua.LString(s))
	}
}

// resetTable removes a table's contents and metatable. It keeps a small array for reuse.
func resetTable(t *lua.LTable) {
	const maxCapacity = 64
	array := internals(t).array
	if cap(array) > maxCapacity {
		array = nil
	}
	clear(array)
	*internals(t) = table{Metatable: lua.LNil, array: array[:0]}
}

// arrayIndex returns key as an integer if it is between 1 and limit, and otherwise zero.
func arrayIndex(key lua.LValue, limit int) int {
	if x, ok := key.(lua.LNumber); ok && x >= 1 && x <= lua.LNumber(limit) && x == lua.LNumber(int(x)) {
		return int(x)
	}
	return 0
}

func (vm *VM) rawGet(t *lua.LTable, key lua.LValue) lua.LValue {
	array := internals(t).array
	if i := arrayIndex(key, len(array)); i > 0 {
		return array[i-1]
	}
	vm.charge(2)
	vm.chargeCompare(key)
	return t.RawGetH(key)
}

// element returns t[i] without metamethods.
func (vm *VM) element(t *lua.LTable, i int) lua.LValue {
	vm.charge(1)
	if array := internals(t).array; i >= 1 && i <= len(array) {
		return array[i-1]
	}
	return vm.rawGet(t, lua.LNumber(i))
}

// rawSet sets t[key] without metamethods. The caller must check that t is writable.
func (vm *VM) rawSet(t *lua.LTable, key, value lua.LValue) {
	in := internals(t)
	if i := arrayIndex(key, len(in.array)+1); i > 0 {
		if i <= len(in.array) || value != lua.LNil {
			vm.setElement(t, i, value)
		}
		return
	}
	if key == lua.LNil {
		vm.fail("table index is nil")
	} else if x, ok := key.(lua.LNumber); ok && math.IsNaN(float64(x)) {
		vm.fail("table index is NaN")
	}
	if in.strdict == nil {
		vm.charge(hashSteps)
		in.strdict = make(map[string]lua.LValue) // gopher-lua would allocate 32 entries
	}
	vm.charge(4)
	vm.chargeCompare(key)
	before := len(in.keys)
	t.RawSetH(key, value)
	vm.charge((len(in.keys) - before) * entrySteps)
}

// setElement is rawSet for an integer key, except that nil can extend the array, as in the constructor {1, nil, 3}.
func (vm *VM) setElement(t *lua.LTable, i int, value lua.LValue) {
	vm.charge(1)
	switch in := internals(t); {
	case i >= 1 && i <= len(in.array):
		in.array[i-1] = value
	case i == len(in.array)+1:
		for value != nil {
			if len(in.array) == cap(in.array) {
				vm.charge(slotSteps * (len(in.array) + 1))
				in.array = slices.Grow(in.array, len(in.array)+4)
			}
			in.array = append(in.array, value)
			if len(in.dict) == 0 {
				break
			}
			vm.charge(4)
			following := lua.LNumber(len(in.array) + 1)
			value = in.dict[following]
			delete(in.dict, following)
		}
	default:
		vm.rawSet(t, lua.LNumber(i), value)
	}
}

// length returns #t. If the array ends with nil, it finds the end of the elements by binary search, as Lua does.
func length(t *lua.LTable) int {
	array := internals(t).array
	low, high := 0, len(array)
	if high == 0 || array[high-1] != lua.LNil {
		return high
	}
	for high-low > 1 {
		if middle := (low + high) / 2; array[middle-1] == lua.LNil {
			high = middle
		} else {
			low = middle
		}
	}
	return low
}

// entries iterates over the entries of t from a position, counted through the array and then through the hash part.
func (vm *VM) entries(t *lua.LTable, position int) func(yield func(key, value lua.LValue) bool) {
	return func(yield func(key, value lua.LValue) bool) {
		in := internals(t)
		for i := position; i < len(in.array)+len(in.keys); i++ {
			var key, value lua.LValue
			if vm.charge(2); i < len(in.array) {
				key, value = lua.LNumber(i+1), in.array[i]
			} else {
				key = in.keys[i-len(in.array)]
				vm.chargeCompare(key)
				value = t.RawGetH(key)
			}
			if value != lua.LNil && !yield(key, value) {
				return
			}
		}
	}
}

func (vm *VM) baseNext() int {
	t, key := vm.tableArg(1), vm.l.Get(2)
	in := internals(t)
	position := arrayIndex(key, len(in.array))
	if position == 0 && key != lua.LNil {
		vm.charge(2)
		vm.chargeCompare(key)
		i, ok := in.k2i[key]
		if !ok {
			vm.throw(lua.LString("invalid key to 'next'"))
		}
		position = len(in.array) + i + 1
	}
	for key, value := range vm.entries(t, position) {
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
	vm.charge((end - position) / 8)
	array := internals(t).array
	removed := array[position-1]
	copy(array[position-1:], array[position:end])
	array[end-1] = lua.LNil
	return vm.results(removed)
}

func (vm *VM) tableMaxN() int {
	var largest lua.LNumber
	for key := range vm.entries(vm.tableArg(1), 0) {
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
	array := internals(t).array[:length(t)] // empty for read-only tables
	vm.charge(tableSteps)
	sort.Slice(array, func(i, j int) bool {
		if less != lua.LNil {
			return lua.LVAsBool(vm.call(less, array[i], array[j]))
		}
		vm.charge(2)
		vm.chargeCompare(array[i])
		return vm.l.LessThan(array[i], array[j])
	})
	return 0
}
