package script

import (
	"math"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

// operators are the functions that rewritten code calls.
var operators = library{
	"(get)":      func(vm *VM) int { return vm.results(vm.get(vm.l.Get(1), vm.l.Get(2))) },
	"(set)":      (*VM).opSet,
	"(receiver)": (*VM).opReceiver,
	"(elements)": (*VM).opElements,
	"(fields)":   (*VM).opFields,
	"(#)":        (*VM).opLength,
	"(..)":       (*VM).opConcat,
	"(%)":        arithmetic("__mod", modulo),
	"(^)":        arithmetic("__pow", math.Pow),
	"(for)":      (*VM).opForNumber,

	// These only charge steps, and return their arguments.
	"(values)":   func(vm *VM) int { return vm.l.GetTop() },
	"(closure)":  func(vm *VM) int { vm.chargeClosure(vm.l.Get(1).(*lua.LFunction)); return 1 },
	"(compared)": func(vm *VM) int { vm.chargeCompare(vm.l.Get(1)); return 1 },
}

// setTypeMetatables installs hidden metamethods for all types but tables. gopher-lua tries them before
// its own conversion of strings to numbers, which reads "010" as 8, and before its own error messages.
func (vm *VM) setTypeMetatables(stringTable *lua.LTable) {
	methods := library{
		"__add":  arithmetic("__add", func(a, b float64) float64 { return a + b }),
		"__sub":  arithmetic("__sub", func(a, b float64) float64 { return a - b }),
		"__mul":  arithmetic("__mul", func(a, b float64) float64 { return a * b }),
		"__div":  arithmetic("__div", func(a, b float64) float64 { return a / b }),
		"__unm":  (*VM).opNegate,
		"__call": func(vm *VM) int { return vm.failOperand("call", vm.l.Get(1)) },
	}
	vm.root.SetMetatable(lua.LString(""), vm.newLibrary(methods, constants{"__index": stringTable}))
	methods["__index"] = func(vm *VM) int { return vm.failOperand("index", vm.l.Get(1)) }
	metatable := vm.newLibrary(methods, nil)
	for _, example := range []lua.LValue{lua.LNil, lua.LTrue, lua.LNumber(0), vm.enter, vm.jsonNull} {
		vm.root.SetMetatable(example, metatable)
	}
}

func (vm *VM) failOperand(action string, operand lua.LValue) int {
	vm.fail("attempt to %s a %s value", action, operand.Type())
	return 0
}

// metamethod returns the first metamethod for an event that a script has set on one of the operands, or nil.
func (vm *VM) metamethod(event string, operands ...lua.LValue) lua.LValue {
	for _, operand := range operands {
		if t, ok := operand.(*lua.LTable); ok && t.Metatable != lua.LNil {
			if method := vm.l.GetMetaField(t, event); method != lua.LNil {
				return method
			}
		}
	}
	return nil
}

func arithmetic(event string, apply func(a, b float64) float64) builtin {
	return func(vm *VM) int {
		vm.charge(mathSteps)
		left, right := vm.l.Get(1), vm.l.Get(2)
		a, leftOK := vm.toNumber(left)
		b, rightOK := vm.toNumber(right)
		if leftOK && rightOK {
			return vm.results(lua.LNumber(apply(a, b)))
		}
		if method := vm.metamethod(event, left, right); method != nil {
			return vm.results(vm.call(method, left, right))
		}
		if leftOK {
			left = right
		}
		return vm.failOperand("perform arithmetic on", left)
	}
}

// modulo follows the definition in the Lua 5.1 manual. The conversion prevents a fused
// multiply-add, which rounds differently.
func modulo(a, b float64) float64 { return a - float64(math.Floor(a/b)*b) }

func (vm *VM) opNegate() int {
	x, ok := vm.toNumber(vm.l.Get(1))
	if !ok {
		vm.failOperand("perform arithmetic on", vm.l.Get(1))
	}
	return vm.results(lua.LNumber(-x))
}

func (vm *VM) opForNumber() int {
	x, ok := vm.toNumber(vm.l.Get(1))
	if !ok {
		vm.fail("'for' %s must be a number", vm.l.Get(2))
	}
	return vm.results(lua.LNumber(x))
}

func (vm *VM) opLength() int {
	switch v := vm.l.Get(1).(type) {
	case lua.LString:
		return vm.results(lua.LNumber(len(v)))
	case *lua.LTable:
		return vm.results(lua.LNumber(length(v)))
	default:
		return vm.failOperand("get length of", v)
	}
}

// opConcat reduces its arguments from the right. It joins each run of strings and numbers with one allocation.
func (vm *VM) opConcat() int {
	for top := vm.l.GetTop(); top > 1; top = vm.l.GetTop() {
		first := top + 1
		for first > 1 && lua.LVCanConvToString(vm.l.Get(first-1)) {
			first--
		}
		var result lua.LValue
		if first < top {
			parts := make([]string, 0, 8)
			for i := first; i <= top; i++ {
				parts = append(parts, vm.stringArg(i))
			}
			result = vm.join(parts, "")
		} else {
			first = top - 1
			result = vm.concatObjects(vm.l.Get(first), vm.l.Get(top))
		}
		vm.l.SetTop(first - 1)
		vm.l.Push(result)
	}
	return 1
}

func (vm *VM) concatObjects(left, right lua.LValue) lua.LValue {
	method := vm.metamethod("__concat", left, right)
	if method == nil {
		if lua.LVCanConvToString(left) {
			left = right
		}
		vm.failOperand("concatenate", left)
	}
	return vm.call(method, left, right)
}

func (vm *VM) join(parts []string, separator string) lua.LValue {
	size := 0
	for _, part := range parts {
		size += len(part) + len(separator)
	}
	vm.charge(2 * len(parts))
	vm.chargeAlloc(size)
	return lua.LString(strings.Join(parts, separator))
}

// chargeCompare charges for comparing or hashing a value.
func (vm *VM) chargeCompare(v lua.LValue) {
	if s, ok := v.(lua.LString); ok {
		vm.chargeScan(len(s))
	}
}

// resolve follows the __index or __newindex tables of an object. It returns the first table that
// has the key or has no such metamethod, with the key's value, or else the first object whose
// metamethod is a function, with that function.
func (vm *VM) resolve(object, key lua.LValue, event string) (owner, value lua.LValue, method *lua.LFunction) {
	for range maxIndexChain {
		t, isTable := object.(*lua.LTable)
		if isTable {
			if value = vm.rawGet(t, key); value != lua.LNil || t.Metatable == lua.LNil {
				return t, value, nil
			}
		}
		vm.charge(2)
		next := vm.l.GetMetaField(object, event)
		if next == lua.LNil {
			if !isTable {
				vm.failOperand("index", object)
			}
			return t, lua.LNil, nil
		}
		if method, ok := next.(*lua.LFunction); ok {
			return object, nil, method
		}
		object = next
	}
	vm.fail("loop in %s", map[string]string{"__index": "gettable", "__newindex": "settable"}[event])
	return nil, nil, nil
}

// get evaluates object[key].
func (vm *VM) get(object, key lua.LValue) lua.LValue {
	owner, value, method := vm.resolve(object, key, "__index")
	switch _, isTable := owner.(*lua.LTable); {
	case method == nil:
		return value
	case owner == vm.globals:
		vm.failMissingGlobal(key)
	case !isTable:
		vm.failOperand("index", owner)
	}
	return vm.call(method, owner, key)
}

// opSet executes object[key] = value.
func (vm *VM) opSet() int {
	key, value := vm.l.Get(2), vm.l.Get(3)
	owner, _, method := vm.resolve(vm.l.Get(1), key, "__newindex")
	if method != nil {
		vm.call(method, owner, key, value)
		return 0
	}
	t := owner.(*lua.LTable)
	if vm.isReadOnly(t) {
		vm.fail(readOnlyMessage)
	}
	vm.rawSet(t, key, value)
	return 0
}

// opReceiver charges for the lookup in object:method(), and returns the object.
func (vm *VM) opReceiver() int {
	for range 2 { // once for this lookup and once for gopher-lua's
		vm.resolve(vm.l.Get(1), vm.l.Get(2), "__index")
	}
	return vm.results(vm.l.Get(1))
}

// tableUnderConstruction returns the first argument of opElements or opFields, which is nil in a
// constructor's first call.
func (vm *VM) tableUnderConstruction(elements int) *lua.LTable {
	if t, ok := vm.l.Get(1).(*lua.LTable); ok {
		return t
	}
	return vm.newTable(elements)
}

// opElements adds list elements to a table. Its arguments are the table, the number of earlier
// elements, and the elements.
func (vm *VM) opElements() int {
	count, offset := vm.l.GetTop()-2, vm.intArg(2)
	t := vm.tableUnderConstruction(count)
	for i := 1; i <= count; i++ {
		vm.setElement(t, offset+i, vm.l.Get(2+i))
	}
	return vm.results(t)
}

// opFields adds keyed fields to a table. Its arguments are the table, and pairs of keys and values.
func (vm *VM) opFields() int {
	t := vm.tableUnderConstruction(0)
	for i := 2; i < vm.l.GetTop(); i += 2 {
		vm.rawSet(t, vm.l.Get(i), vm.l.Get(i+1))
	}
	return vm.results(t)
}
