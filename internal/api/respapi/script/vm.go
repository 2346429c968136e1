package script

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	lua "github.com/yuin/gopher-lua"
)

// A Host executes the commands of redis.call and redis.pcall.
type Host interface {
	// Call executes a command and returns its reply, encoded in RESP3 if resp3 is true and otherwise
	// in RESP2. args has at least one element and is valid only during the call. The reply must remain
	// valid until the next call.
	Call(args [][]byte, resp3 bool) (reply []byte)
}

// A Request describes one run of a script.
type Request struct {
	Script     *Script
	Keys, Args []string
	Host       Host
	MaxSteps   int    // zero means the constant MaxSteps, which is also the maximum
	Seed       uint64 // the initial state of math.random; vary it between runs
}

// An Outcome describes how a run ended.
type Outcome struct {
	// Failed reports that the script raised an error or exceeded a limit, so the caller must discard
	// its writes. A script that returns an error reply, such as redis.error_reply("x"), has not failed.
	Failed bool
	// Stopped reports that the script failed because it exceeded the step limit.
	Stopped bool
	// Steps is the number of steps used, at most the limit.
	Steps int
	// Panic describes a panic of Go code during the run, which is a bug. The run has then failed.
	Panic string
}

// A VM runs scripts, one at a time. No run can observe an earlier one, so tenants may share a VM.
// It is not safe for concurrent use.
type VM struct {
	root    *lua.LState   // owns the global state and runs no code
	threads []*lua.LState // threads[n] runs the code inside n protected calls
	main    *lua.LFunction
	enter   *lua.LFunction // see protect

	globals, keys, argv *lua.LTable
	readOnly            *lua.LTable // the metatable that marks read-only tables
	stringMeta          *lua.LTable // the result of getmetatable("")
	jsonNull            *lua.LUserData
	next, nextElement   lua.LValue                // the iterators of pairs and ipairs
	names               map[*lua.LFunction]string // of library functions, for error messages

	// Buffers for the arguments of a command.
	args     [][]byte
	argBytes []byte

	run
}

// run is the state of the current run.
type run struct {
	l                *lua.LState // the running thread
	depth            int         // the number of active protected calls
	host             Host
	stepsLeft        int // negative once the script is stopped
	instructionSteps int
	openUpvalues     []*lua.Upvalue // as of the latest closure; see chargeClosure
	deleted          map[*lua.LTable]*deletions
	hostRESP3        bool   // set by redis.setresp
	random           uint64 // the state of math.random
	errorLine        int    // the source line of the latest error
	panicText        string // set if Go code panicked, so the interpreter's state is unknown
	reply            []byte
}

// NewVM returns a VM. It uses about 100 KiB between runs.
func NewVM() *VM {
	vm := &VM{names: make(map[*lua.LFunction]string)}
	vm.root = lua.NewState(lua.Options{
		SkipOpenLibs:     true,
		CallStackSize:    maxCallDepth,
		RegistrySize:     512,
		RegistryGrowStep: 4096,
		RegistryMaxSize:  maxStackValues,
	})
	vm.readOnly = vm.root.CreateTable(0, 0)
	vm.keys = vm.root.CreateTable(0, 0)
	vm.argv = vm.root.CreateTable(0, 0)
	vm.jsonNull = vm.root.NewUserData()
	vm.enter = vm.root.NewFunction(vm.enterThread)
	vm.main = &lua.LFunction{Env: vm.newEnvironment()}
	return vm
}

// Run runs a script and appends its reply, or an error reply, to dst. The encoding is RESP3.
func (vm *VM) Run(dst []byte, req *Request) (reply []byte, outcome Outcome) {
	limit := MaxSteps
	if req.MaxSteps > 0 {
		limit = min(req.MaxSteps, MaxSteps)
	}
	vm.run = run{
		host: req.Host, stepsLeft: limit, reply: dst, errorLine: 1,
		random:           req.Seed * 0x9e3779b97f4a7c15 >> 16, // consecutive seeds must not yield similar first numbers
		instructionSteps: 1 + req.Script.maxRegisters/24,      // calls and returns clear all of a function's registers
	}
	vm.main.Proto = req.Script.proto
	vm.setStrings(vm.keys, req.Keys)
	vm.setStrings(vm.argv, req.Args)

	vm.thread().Push(vm.main)
	thrown := vm.protect()
	reply = vm.reply
	outcome = Outcome{
		Failed:  thrown != nil,
		Stopped: vm.stepsLeft < 0,
		Steps:   limit - max(vm.stepsLeft, 0),
		Panic:   vm.panicText,
	}
	if outcome.Failed {
		message := fmt.Sprintf("ERR script exceeded the limit of %d steps, which bounds its time and memory", limit)
		if !outcome.Stopped {
			message = errorMessage(thrown)
		}
		reply = fmt.Appendf(dst, "-%s script: %s, on @%s:%d.\r\n",
			singleLine(message), req.Script.SHA, chunkName, vm.errorLine)
	}
	vm.release(outcome.Steps)
	return reply, outcome
}

// release drops the references to a finished run.
func (vm *VM) release(steps int) {
	const maxRetainedSteps = 10_000 // stale call frames and buffers hold at most the memory of so many steps
	if steps > maxRetainedSteps || vm.panicText != "" {
		vm.threads, vm.args, vm.argBytes = nil, nil, nil
	}
	*vm.keys, *vm.argv = lua.LTable{}, lua.LTable{}
	vm.main.Proto = nil
	vm.run = run{}
}

// thread returns the thread for the next protected call, with vm.enter on its stack.
func (vm *VM) thread() *lua.LState {
	if vm.depth == len(vm.threads) {
		l, _ := vm.root.NewThread()
		l.SetContext(&instructionMeter{context.Background(), vm})
		vm.threads = append(vm.threads, l)
	}
	l := vm.threads[vm.depth]
	l.Push(vm.enter)
	return l
}

// protect calls the function and arguments that the caller has pushed on vm.thread(). It returns
// the error value, or nil after leaving the results on that thread.
//
// Each level has its own thread because an error closes all upvalues of a gopher-lua thread. With
// one thread, a caught error would detach the closures outside pcall from their variables, and
// later assignments would be lost.
func (vm *VM) protect() (thrown lua.LValue) {
	caller, l := vm.l, vm.threads[vm.depth]
	vm.l = l
	vm.depth++
	err := l.PCall(l.GetTop()-1, lua.MultRet, nil)
	vm.depth--
	vm.l = caller
	if err == nil {
		return nil
	}
	e, _ := errors.AsType[*lua.ApiError](err)
	if e.Type == lua.ApiErrorPanic {
		vm.panicText = e.Error()
		return lua.LString("internal error: " + e.Object.String())
	}
	return e.Object
}

// enterThread is the first function on a thread's call stack. At the outermost level it also
// encodes the reply, which can fail.
func (vm *VM) enterThread(l *lua.LState) int {
	l.Panic = unwind
	if vm.depth > 1 {
		l.Call(l.GetTop()-1, lua.MultRet)
		return l.GetTop()
	}
	l.Call(0, 1)
	vm.writeReply(l.Get(1), 0)
	return 0
}

// unwind aborts a thread with the error value on top of its stack.
func unwind(l *lua.LState) {
	vm := l.Context().(*instructionMeter).vm
	for level := range 3 {
		if line := vm.line(level); line > 0 {
			vm.errorLine = line
			break
		}
	}
	if vm.depth > 1 {
		vm.chargeUnwinding()
	}
	// PCall builds a stack trace, at a cost that is not charged, unless the error has one.
	panic(&lua.ApiError{Type: lua.ApiErrorRun, Object: l.Get(-1), StackTrace: "omitted"})
}

// line returns the current source line of the function at a level of the call stack, or zero unless
// it is a Lua function. Level 0 is the running function.
func (vm *VM) line(level int) int {
	frame, ok := vm.l.GetStack(level)
	if !ok {
		return 0
	}
	if _, err := vm.l.GetInfo("l", frame, nil); err != nil {
		return 0
	}
	return max(frame.CurrentLine, 0)
}

// position returns the prefix of an error message for a level of the call stack.
func (vm *VM) position(level int) string {
	if line := vm.line(level); line > 0 {
		return chunkName + ":" + strconv.Itoa(line) + ": "
	}
	return ""
}

// throw raises a Lua error. It does not return.
func (vm *VM) throw(value lua.LValue) { vm.l.Error(value, 0) }

// fail raises an error message with the position of the calling Lua code. It does not return.
func (vm *VM) fail(format string, args ...any) {
	message := vm.position(1) + fmt.Sprintf(format, args...)
	vm.chargeAlloc(3 * len(message))
	vm.throw(lua.LString(message))
}

// call calls a function and returns its first result.
func (vm *VM) call(f lua.LValue, args ...lua.LValue) lua.LValue {
	vm.charge(4 * builtinSteps)
	vm.l.Push(f)
	for _, arg := range args {
		vm.l.Push(arg)
	}
	vm.l.Call(len(args), 1)
	result := vm.l.Get(-1)
	vm.l.Pop(1)
	return result
}
