package script

import (
	"errors"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

var baseLibrary = library{
	"assert":       (*VM).baseAssert,
	"error":        (*VM).baseError,
	"getmetatable": (*VM).baseGetMetatable,
	"ipairs":       func(vm *VM) int { return vm.results(vm.nextElement, vm.tableArg(1), lua.LNumber(0)) },
	"next":         (*VM).baseNext,
	"pairs":        func(vm *VM) int { return vm.results(vm.next, vm.tableArg(1), lua.LNil) },
	"pcall":        (*VM).basePCall,
	"rawequal":     (*VM).baseRawEqual,
	"rawget":       func(vm *VM) int { return vm.results(vm.rawGet(vm.tableArg(1), vm.anyArg(2))) },
	"rawset":       (*VM).baseRawSet,
	"select":       (*VM).baseSelect,
	"setmetatable": (*VM).baseSetMetatable,
	"tonumber":     (*VM).baseToNumber,
	"tostring":     (*VM).baseToString,
	"type":         func(vm *VM) int { return vm.results(lua.LString(vm.anyArg(1).Type().String())) },
	"unpack":       (*VM).baseUnpack,
	"xpcall":       (*VM).baseXPCall,
}

func (vm *VM) baseAssert() int {
	if lua.LVAsBool(vm.anyArg(1)) {
		return vm.l.GetTop()
	}
	if vm.hasArg(2) {
		vm.fail("%s", vm.stringArg(2))
	}
	vm.fail("assertion failed!")
	return 0
}

func (vm *VM) baseError() int {
	value, level := vm.l.Get(1), vm.optionalIntArg(2, 1)
	if message, ok := vm.toString(value); ok && level > 0 {
		value = vm.join([]string{vm.position(level), message}, "")
	}
	vm.throw(value)
	return 0
}

// try calls a function in protected mode. It pushes true and the results, or returns the error
// value. It never catches a stop.
func (vm *VM) try(function lua.LValue, args ...lua.LValue) (thrown lua.LValue) {
	if vm.depth > maxProtectDepth {
		vm.fail("stack overflow (more than %d nested protected calls)", maxProtectDepth)
	}
	vm.charge(protectSteps)
	l := vm.thread()
	l.Push(function)
	for _, arg := range args {
		l.Push(arg)
	}
	if thrown = vm.protect(); thrown != nil {
		if vm.panicText != "" {
			vm.throw(thrown)
		}
		vm.charge(errorSteps)
		return thrown
	}
	defer l.SetTop(0) // also if the caller's stack overflows
	vm.l.Push(lua.LTrue)
	for i := range l.GetTop() {
		vm.l.Push(l.Get(i + 1))
	}
	return nil
}

// basePCall replaces an error reply with its message, as Redis 7.0 does.
func (vm *VM) basePCall() int {
	function, args := vm.anyArg(1), make([]lua.LValue, 0, 8)
	for i := 2; i <= vm.l.GetTop(); i++ {
		vm.charge(slotSteps)
		args = append(args, vm.l.Get(i))
	}
	vm.l.SetTop(0)
	thrown := vm.try(function, args...)
	if thrown == nil {
		return vm.l.GetTop()
	}
	if message, ok := stringField(thrown, "err"); ok {
		thrown = lua.LString(message)
	}
	return vm.results(lua.LFalse, thrown)
}

func (vm *VM) baseXPCall() int {
	function, handler := vm.l.Get(1), vm.anyArg(2)
	vm.l.SetTop(0)
	thrown := vm.try(function)
	if thrown == nil {
		return vm.l.GetTop()
	}
	if vm.try(handler, thrown) != nil {
		return vm.results(lua.LFalse, lua.LString("error in error handling"))
	}
	return vm.results(lua.LFalse, vm.l.Get(2))
}

func (vm *VM) baseGetMetatable() int {
	switch v := vm.anyArg(1).(type) {
	case lua.LString:
		return vm.results(vm.stringMeta)
	case *lua.LTable:
		if v.Metatable != vm.readOnly {
			return vm.results(vm.l.GetMetatable(v))
		}
	}
	return vm.results(lua.LNil)
}

func (vm *VM) baseSetMetatable() int {
	t, metatable := vm.tableArg(1), vm.l.Get(2)
	if vm.l.GetTop() < 2 || metatable != lua.LNil && metatable.Type() != lua.LTTable {
		vm.failArg(2, "nil or table expected")
	}
	if vm.metamethod("__metatable", t) != nil {
		vm.fail("cannot change a protected metatable")
	}
	vm.checkWritable(t)
	t.Metatable = metatable
	return vm.results(t)
}

func (vm *VM) baseNextElement() int {
	i := vm.intArg(2) + 1
	if value := vm.element(vm.tableArg(1), i); value != lua.LNil {
		return vm.results(lua.LNumber(i), value)
	}
	return 0
}

func (vm *VM) baseRawEqual() int {
	vm.chargeCompare(vm.anyArg(1))
	return vm.results(lua.LBool(vm.l.RawEqual(vm.l.Get(1), vm.anyArg(2))))
}

func (vm *VM) baseRawSet() int {
	t, key, value := vm.tableArg(1), vm.anyArg(2), vm.anyArg(3)
	vm.checkWritable(t)
	vm.rawSet(t, key, value)
	return vm.results(t)
}

func (vm *VM) baseSelect() int {
	count := vm.l.GetTop() - 1
	if s, ok := vm.l.Get(1).(lua.LString); ok && strings.HasPrefix(string(s), "#") {
		return vm.results(lua.LNumber(count))
	}
	first := vm.intArg(1)
	if first < 0 {
		first += count + 1
	}
	if first < 1 {
		vm.failArg(1, "index out of range")
	}
	return max(count-first+1, 0)
}

func (vm *VM) baseUnpack() int {
	t := vm.tableArg(1)
	first, last := vm.optionalIntArg(2, 1), vm.optionalIntArg(3, length(t))
	if last-first+1 >= maxResults {
		vm.fail("too many results to unpack")
	}
	for i := first; i <= last; i++ {
		vm.l.Push(vm.element(t, i))
	}
	return max(last-first+1, 0)
}

func (vm *VM) baseToNumber() int {
	base := vm.optionalIntArg(2, 10)
	if base == 10 {
		if x, ok := vm.toNumber(vm.anyArg(1)); ok {
			return vm.results(lua.LNumber(x))
		}
		return vm.results(lua.LNil)
	}
	s := vm.stringArg(1)
	if base < 2 || base > 36 {
		vm.failArg(2, "base out of range")
	}
	vm.charge(8 + len(s))
	// The syntax is that of C's strtoul, in which a minus sign wraps around.
	s, negative := strings.CutPrefix(strings.Trim(s, whitespace), "-")
	if !negative {
		s = strings.TrimPrefix(s, "+")
	}
	if base == 16 && hasHexPrefix(s) {
		s = s[2:]
	}
	n, err := strconv.ParseUint(s, base, 64)
	if errors.Is(err, strconv.ErrSyntax) {
		return vm.results(lua.LNil)
	}
	if negative && err == nil {
		n = -n
	}
	return vm.results(lua.LNumber(n))
}

func (vm *VM) baseToString() int {
	v := vm.anyArg(1)
	if method := vm.metamethod("__tostring", v); method != nil {
		return vm.results(vm.call(method, v))
	}
	s, ok := vm.toString(v)
	switch {
	case v == vm.jsonNull:
		s = "userdata: (nil)"
	case !ok:
		vm.charge(tableSteps)
		s = v.String()
	}
	return vm.results(lua.LString(s))
}
