package script

import (
	"maps"
	"slices"

	lua "github.com/yuin/gopher-lua"
)

// A builtin is a Lua function implemented in Go. It reads its arguments from vm.l, pushes its
// results and returns their number.
type builtin func(vm *VM) int

// A library maps names to builtins.
type library map[string]builtin

// constants maps names to the other members of a library.
type constants map[string]lua.LValue

const readOnlyMessage = "Attempt to modify a readonly table"

// newEnvironment creates the globals and returns the table in which compiled code looks up global
// names. That table holds only the operators, so every assignment to a global reaches its
// __newindex. Scripts cannot obtain it.
func (vm *VM) newEnvironment() *lua.LTable {
	stringTable := vm.newLibrary(stringLibrary, nil)
	vm.stringMeta = vm.newLibrary(nil, constants{"__index": stringTable})
	vm.setTypeMetatables(stringTable)
	vm.globals = vm.newLibrary(baseLibrary, constants{
		"_VERSION": lua.LString("Lua 5.1"),
		"KEYS":     vm.keys,
		"ARGV":     vm.argv,
		"redis":    vm.newLibrary(redisLibrary, redisConstants),
		"string":   stringTable,
		"table":    vm.newLibrary(tableLibrary, nil),
		"math":     vm.newLibrary(mathLibrary, mathConstants),
		"bit":      vm.newLibrary(bitLibrary, nil),
		"cjson":    vm.newLibrary(jsonLibrary, constants{"null": vm.jsonNull}),
	})
	vm.globals.RawSetString("_G", vm.globals)
	missingGlobal := func(vm *VM) int { return vm.failMissingGlobal(vm.l.Get(2)) }
	vm.globals.Metatable = vm.newLibrary(library{"__index": missingGlobal}, nil)
	vm.next = vm.globals.RawGetString("next")
	vm.nextElement = vm.newFunction("ipairs", (*VM).baseNextElement)

	env := vm.newLibrary(operators, nil)
	env.Metatable = vm.newLibrary(library{"__newindex": (*VM).assignGlobal}, constants{"__index": vm.globals})
	return env
}

func (vm *VM) failMissingGlobal(key lua.LValue) int {
	name, _ := vm.toString(key)
	switch name {
	case "cmsgpack", "struct", "coroutine", "load", "loadstring", "collectgarbage", "gcinfo":
		vm.fail("'%s' is not supported in Quipu scripts", name)
	}
	vm.fail("Script attempted to access nonexistent global variable '%s'", name)
	return 0
}

func (vm *VM) assignGlobal() int {
	vm.fail(readOnlyMessage)
	return 0
}

// newLibrary returns a read-only table. Its keys have the same order in every VM.
func (vm *VM) newLibrary(functions library, values constants) *lua.LTable {
	t := vm.root.CreateTable(0, len(functions)+len(values))
	for _, name := range slices.Sorted(maps.Keys(functions)) {
		t.RawSetString(name, vm.newFunction(name, functions[name]))
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		t.RawSetString(name, values[name])
	}
	t.Metatable = vm.readOnly
	return t
}

func (vm *VM) isReadOnly(t *lua.LTable) bool { return t.Metatable == vm.readOnly || t == vm.globals }

func (vm *VM) checkWritable(t *lua.LTable) {
	if vm.isReadOnly(t) {
		vm.throw(lua.LString(readOnlyMessage))
	}
}

func (vm *VM) newFunction(name string, f builtin) *lua.LFunction {
	function := vm.root.NewFunction(func(l *lua.LState) int {
		args := l.GetTop()
		results := f(vm)
		vm.charge(builtinSteps + args + results)
		return results
	})
	vm.names[function] = name
	return function
}

// results pushes the results of a builtin and returns their number.
func (vm *VM) results(values ...lua.LValue) int {
	for _, v := range values {
		vm.l.Push(v)
	}
	return len(values)
}

// The functions below return the argument at a position, counted from 1, with the conversions and errors of Lua 5.1.

func (vm *VM) anyArg(n int) lua.LValue {
	if n > vm.l.GetTop() {
		vm.failArg(n, "value expected")
	}
	return vm.l.Get(n)
}

func (vm *VM) tableArg(n int) *lua.LTable {
	t, ok := vm.l.Get(n).(*lua.LTable)
	if !ok {
		vm.failArgType(n, "table")
	}
	return t
}

func (vm *VM) stringArg(n int) string {
	s, ok := vm.toString(vm.l.Get(n))
	if !ok {
		vm.failArgType(n, "string")
	}
	return s
}

func (vm *VM) numberArg(n int) float64 {
	x, ok := vm.toNumber(vm.l.Get(n))
	if !ok {
		vm.failArgType(n, "number")
	}
	return x
}

// intArg truncates a number to 32 bits, so sums and products of a few results cannot overflow.
func (vm *VM) intArg(n int) int { return int(int32(truncate(vm.numberArg(n)))) }

func (vm *VM) optionalIntArg(n, absent int) int {
	if !vm.hasArg(n) {
		return absent
	}
	return vm.intArg(n)
}

func (vm *VM) hasArg(n int) bool { return vm.l.Get(n) != lua.LNil }

func (vm *VM) failArgType(n int, want string) {
	got := "no value"
	if n <= vm.l.GetTop() {
		got = vm.l.Get(n).Type().String()
	}
	vm.failArg(n, want+" expected, got "+got)
}

func (vm *VM) failArg(n int, problem string) {
	frame, _ := vm.l.GetStack(0)
	function, _ := vm.l.GetInfo("f", frame, nil)
	vm.fail("bad argument #%d to '%s' (%s)", n, vm.names[function.(*lua.LFunction)], problem)
}
