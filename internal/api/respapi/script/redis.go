package script

import (
	"strings"

	lua "github.com/yuin/gopher-lua"

	"github.com/quipudb/quipu/internal/reuse"
)

var redisLibrary = library{
	"call":               (*VM).redisCall,
	"pcall":              func(vm *VM) int { reply, _ := vm.command(); return vm.results(reply) },
	"error_reply":        (*VM).redisErrorReply,
	"status_reply":       (*VM).redisStatusReply,
	"sha1hex":            (*VM).redisSHA1Hex,
	"log":                (*VM).redisLog,
	"setresp":            (*VM).redisSetRESP,
	"set_repl":           (*VM).redisSetRepl,
	"replicate_commands": func(vm *VM) int { return vm.results(lua.LTrue) },
}

var redisConstants = constants{
	"REDIS_VERSION": lua.LString("7.0.15"), "REDIS_VERSION_NUM": lua.LNumber(0x07_00_0f),

	"LOG_DEBUG":   lua.LNumber(0),
	"LOG_VERBOSE": lua.LNumber(1),
	"LOG_NOTICE":  lua.LNumber(2),
	"LOG_WARNING": lua.LNumber(3),

	"REPL_NONE": lua.LNumber(0), "REPL_AOF": lua.LNumber(1), "REPL_SLAVE": lua.LNumber(2), "REPL_REPLICA": lua.LNumber(2),
	"REPL_ALL": lua.LNumber(3),
}

func (vm *VM) redisCall() int {
	reply, failed := vm.command()
	if failed {
		vm.throw(reply)
	}
	return vm.results(reply)
}

// command passes the arguments of the running builtin to the Host. It returns the reply and whether that is an error.
func (vm *VM) command() (reply lua.LValue, failed bool) {
	if vm.l.GetTop() == 0 {
		return vm.newError("ERR Please specify at least one argument for this redis lib call"), true
	}
	vm.args = reuse.Reset(vm.args)
	vm.argBytes = vm.argBytes[:0]
	for i := 1; i <= vm.l.GetTop(); i++ {
		start := len(vm.argBytes)
		switch arg := vm.l.Get(i).(type) {
		case lua.LString:
			vm.charge(argumentSteps + len(arg)/2)
			vm.argBytes = append(vm.argBytes, arg...)
		case lua.LNumber:
			vm.charge(argumentSteps + formatSteps(float64(arg)))
			vm.argBytes = appendNumber(vm.argBytes, float64(arg), commandDigits)
		default:
			return vm.newError("ERR Lua redis lib command arguments must be strings or integers"), true
		}
		vm.args = append(vm.args, vm.argBytes[start:len(vm.argBytes):len(vm.argBytes)])
	}
	vm.charge(commandSteps)
	encoded := vm.host.Call(vm.args, vm.hostRESP3)
	vm.charge(len(encoded) / 2)
	reply, _ = vm.readReply(encoded)
	return reply, encoded[0] == '-'
}

func (vm *VM) newError(message string) lua.LValue { return vm.newRecord("err", lua.LString(message)) }

// failRedis raises an error reply, which has no position. It does not return.
func (vm *VM) failRedis(message string) { vm.throw(vm.newError("ERR " + message)) }

const badReplyArguments = "ERR wrong number or type of arguments"

// redisErrorReply treats the first word of the message as the error code, and adds ERR to a message of one word.
func (vm *VM) redisErrorReply() int {
	s, ok := vm.l.Get(1).(lua.LString)
	if !ok || vm.l.GetTop() != 1 {
		return vm.results(vm.newError(badReplyArguments))
	}
	vm.chargeAlloc(len(s))
	code, message, ok := strings.Cut(strings.TrimPrefix(string(s), "-"), " ")
	if !ok {
		code, message = "ERR", code
	}
	return vm.results(vm.newError(code + " " + strings.Trim(message, "\r\n")))
}

func (vm *VM) redisStatusReply() int {
	if vm.l.Get(1).Type() != lua.LTString || vm.l.GetTop() != 1 {
		return vm.results(vm.newError(badReplyArguments))
	}
	return vm.results(vm.newRecord("ok", vm.l.Get(1)))
}

func (vm *VM) redisSHA1Hex() int {
	if vm.l.GetTop() != 1 {
		vm.failRedis("wrong number of arguments")
	}
	s, _ := vm.toString(vm.l.Get(1))
	vm.charge(20 + len(s)/4)
	return vm.results(lua.LString(SHA(s)))
}

// redisLog validates its arguments and discards the message. Tenants may not write to the server's log.
func (vm *VM) redisLog() int {
	if vm.l.GetTop() < 2 {
		vm.failRedis("redis.log() requires two arguments or more.")
	}
	level, ok := vm.toNumber(vm.l.Get(1))
	if !ok {
		vm.failRedis("First argument must be a number (log level).")
	}
	if n := truncate(level); n < 0 || n > 3 {
		vm.failRedis("Invalid debug level.")
	}
	return 0
}

func (vm *VM) redisSetRESP() int {
	if vm.l.GetTop() != 1 {
		vm.failRedis("redis.setresp() requires one argument.")
	}
	x, _ := vm.toNumber(vm.l.Get(1))
	version := truncate(x)
	if version != 2 && version != 3 {
		vm.failRedis("RESP version must be 2 or 3.")
	}
	vm.hostRESP3 = version == 3
	return 0
}

// redisSetRepl validates its argument and has no effect. All writes are replicated.
func (vm *VM) redisSetRepl() int {
	if vm.l.GetTop() != 1 {
		vm.failRedis("redis.set_repl() requires two arguments.") // Redis's text, although it requires one
	}
	if flags, _ := vm.toNumber(vm.l.Get(1)); truncate(flags)&^3 != 0 {
		vm.failRedis("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
	}
	return 0
}
