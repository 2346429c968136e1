package script

import (
	"context"
	"slices"

	lua "github.com/yuin/gopher-lua"
)

// MaxSteps is the default and maximum budget of a run. A step is one Lua instruction, or other work
// that takes at most about 30 ns or allocates about 8 bytes. BenchmarkRunaway measures the time and
// memory of a whole budget for each kind of work.
const MaxSteps = 1_500_000

// Costs in steps.
const (
	builtinSteps  = 2   // calling a Go function, plus one for each argument and result
	stringSteps   = 4   // allocating a string, without its bytes
	tableSteps    = 24  // allocating an empty table
	slotSteps     = 10  // growing a table's array by one element
	entrySteps    = 56  // adding a key to a table's hash part
	closureSteps  = 10  // allocating a closure, and each of its upvalues
	protectSteps  = 20  // entering pcall
	errorSteps    = 200 // raising and catching an error
	unwindSteps   = 12  // aborting one call because of an error
	commandSteps  = 200 // calling the Host, without the arguments and the reply
	argumentSteps = 20  // passing an argument to the Host, without its bytes

	bytesPerStep = 8 // allocated, compared, hashed or searched
)

// Limits that the budget does not imply.
const (
	maxCallDepth    = 200      // nested calls, counted from the innermost pcall
	maxProtectDepth = 16       // nested calls of pcall and xpcall
	maxStackValues  = 20 << 10 // locals, arguments and results, counted from the innermost pcall
	maxResults      = 8000     // of one library function, as in Lua 5.1
	maxNesting      = 200      // of syntax, replies, JSON and patterns
	maxIndexChain   = 100      // __index or __newindex tables visited by one access, as in Lua 5.1
)

// charge takes steps from the budget, and stops the script if too few remain. Callers charge before
// they do the work, unless the work is bounded by a small constant or by an earlier charge.
func (vm *VM) charge(steps int) {
	vm.stepsLeft -= steps
	if vm.stepsLeft < 0 {
		vm.throw(lua.LNil) // Run supplies the message
	}
}

func (vm *VM) chargeAlloc(bytes int) { vm.charge(stringSteps + bytes/bytesPerStep) }

func (vm *VM) chargeScan(bytes int) { vm.charge(bytes / bytesPerStep) }

// chargeClosure charges for a new closure. gopher-lua keeps a thread's open upvalues in a list, which it scans
// for each new upvalue and at each return, so a long list also raises the cost of all later instructions.
func (vm *VM) chargeClosure(f *lua.LFunction) {
	vm.charge((1 + len(f.Upvalues)) * (closureSteps + len(vm.openUpvalues)/2))
	vm.openUpvalues = slices.DeleteFunc(vm.openUpvalues, (*lua.Upvalue).IsClosed)
	for _, upvalue := range f.Upvalues {
		if !upvalue.IsClosed() && !slices.Contains(vm.openUpvalues, upvalue) {
			vm.openUpvalues = append(vm.openUpvalues, upvalue)
		}
	}
	vm.instructionSteps = max(vm.instructionSteps, len(vm.openUpvalues)/16)
}

// chargeUnwinding charges for the depth of the call stack at an error. It leaves the stop to the next charge.
func (vm *VM) chargeUnwinding() {
	const stride = 16
	for level := stride; level < maxCallDepth; level += stride {
		if _, ok := vm.l.GetStack(level); !ok {
			return
		}
		vm.stepsLeft -= stride * unwindSteps
	}
}

// An instructionMeter charges for Lua instructions. gopher-lua has no hooks, but it calls Done before each instruction.
type instructionMeter struct {
	context.Context
	vm *VM
}

func (m *instructionMeter) Done() <-chan struct{} {
	m.vm.charge(m.vm.instructionSteps)
	return nil
}

// A buffer builds a string and charges for its growth.
type buffer struct {
	vm    *VM
	bytes []byte
}

func (b *buffer) write(s string) {
	b.vm.charge(1 + len(s)*4/bytesPerStep) // growth and the final copy allocate several times the length
	b.bytes = append(b.bytes, s...)
}

func (b *buffer) value() lua.LValue { return b.vm.newString(b.bytes) }

func (vm *VM) newString(b []byte) lua.LString {
	vm.chargeAlloc(len(b))
	return lua.LString(b)
}
