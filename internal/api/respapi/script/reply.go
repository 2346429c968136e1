package script

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

// maxErrorBytes is the length to which the message of a raised error is truncated.
const maxErrorBytes = 4096

var lineBreaks = strings.NewReplacer("\r", " ", "\n", " ")

// singleLine makes s safe for a status or error reply. Like Redis, it ends at a zero byte.
func singleLine(s string) string {
	s, _, _ = strings.Cut(s, "\x00")
	return lineBreaks.Replace(s)
}

// stringField returns v[key] if v is a table and that field is a string.
func stringField(v lua.LValue, key string) (string, bool) {
	t, ok := v.(*lua.LTable)
	if !ok {
		return "", false
	}
	s, ok := t.RawGetString(key).(lua.LString)
	return string(s), ok
}

// errorMessage returns the error reply for a raised value, without the script's name and line.
func errorMessage(thrown lua.LValue) string {
	message, ok := stringField(thrown, "err")
	if !ok {
		switch v := thrown.(type) {
		case lua.LNumber:
			message = string(appendNumber([]byte("ERR "), float64(v), luaDigits))
		case *lua.LTable:
			message = "ERR unknown error"
		default:
			message = "ERR " + v.String()
		}
	}
	return message[:min(len(message), maxErrorBytes)]
}

// readReply converts the first RESP value of the Host's reply to Lua, and returns the remaining bytes.
func (vm *VM) readReply(encoded []byte) (value lua.LValue, rest []byte) {
	vm.charge(4)
	end := bytes.IndexByte(encoded, '\r')
	kind, line, rest := encoded[0], encoded[1:end], encoded[end+2:]
	switch kind {
	case '+':
		return vm.newRecord("ok", vm.newString(line)), rest
	case '-':
		return vm.newRecord("err", vm.newString(line)), rest
	case '(':
		return vm.newRecord("big_number", vm.newString(line)), rest
	case ',':
		x, _ := vm.toNumber(lua.LString(line))
		return vm.newRecord("double", lua.LNumber(x)), rest
	case '#':
		return lua.LBool(line[0] == 't'), rest
	case '_':
		return lua.LNil, rest
	}
	n, err := strconv.ParseInt(string(line), 10, 64)
	switch {
	case err != nil:
	case kind == ':':
		return lua.LNumber(n), rest
	case n < 0:
		return lua.LFalse, rest
	case kind == '$':
		return vm.newString(rest[:n]), rest[n+2:]
	case kind == '=':
		verbatim := vm.newRecord("string", vm.newString(rest[len("txt:"):n]))
		vm.rawSet(verbatim, lua.LString("format"), vm.newString(rest[:len("txt")]))
		return vm.newRecord("verbatim_string", verbatim), rest[n+2:]
	case kind == '*' || kind == '%' || kind == '~':
		return vm.readAggregate(kind, int(n), rest)
	}
	panic(fmt.Sprintf("malformed reply from the host: %q", encoded[:end]))
}

func (vm *VM) readAggregate(kind byte, n int, encoded []byte) (value lua.LValue, rest []byte) {
	t := vm.newTable(0)
	for i := range n {
		var first, second lua.LValue
		first, encoded = vm.readReply(encoded)
		switch kind {
		case '*':
			vm.setElement(t, i+1, first)
		case '~':
			vm.rawSet(t, first, lua.LTrue)
		case '%':
			second, encoded = vm.readReply(encoded)
			vm.rawSet(t, first, second)
		}
	}
	switch kind {
	case '~':
		t = vm.newRecord("set", t)
	case '%':
		t = vm.newRecord("map", t)
	}
	return t, encoded
}

// writeReply appends a value to the script's reply, in RESP3.
func (vm *VM) writeReply(value lua.LValue, depth int) {
	switch v := value.(type) {
	case lua.LString:
		vm.writeBlob('$', string(v))
	case lua.LNumber:
		vm.writeInteger(':', truncate(float64(v)))
	case lua.LBool:
		vm.writeBool(bool(v))
	case *lua.LTable:
		if depth == maxNesting {
			vm.failRedis(fmt.Sprintf("reached lua stack limit: the reply nests more than %d tables", maxNesting))
		}
		if !vm.writeRecord(v, depth) {
			vm.writeArray(v, depth)
		}
	default:
		vm.writeLine('_', "")
	}
}

// writeBool uses the boolean type only after redis.setresp(3).
func (vm *VM) writeBool(b bool) {
	switch {
	case vm.hostRESP3 && b:
		vm.writeLine('#', "t")
	case vm.hostRESP3:
		vm.writeLine('#', "f")
	case b:
		vm.writeInteger(':', 1)
	default:
		vm.writeLine('_', "")
	}
}

// writeArray writes the elements before the first nil.
func (vm *VM) writeArray(t *lua.LTable, depth int) {
	n := 0
	for vm.element(t, n+1) != lua.LNil {
		n++
	}
	vm.writeInteger('*', int64(n))
	for i := range n {
		vm.writeReply(vm.element(t, i+1), depth+1)
	}
}

// writeRecord writes a table such as {ok = "OK"}, which denotes a RESP type. It returns false for other tables.
func (vm *VM) writeRecord(t *lua.LTable, depth int) bool {
	vm.charge(8)
	verbatim := t.RawGetString("verbatim_string")
	format, hasFormat := stringField(verbatim, "format")
	if s, ok := stringField(t, "err"); ok {
		vm.writeLine('-', vm.sanitize(s, "\r\n"))
	} else if s, ok := stringField(t, "ok"); ok {
		vm.writeLine('+', vm.sanitize(s, ""))
	} else if x, ok := t.RawGetString("double").(lua.LNumber); ok {
		vm.charge(formatSteps(float64(x)))
		vm.writeLine(',', string(appendNumber(nil, float64(x), commandDigits)))
	} else if s, ok := stringField(t, "big_number"); ok {
		vm.writeLine('(', vm.sanitize(s, ""))
	} else if s, ok := stringField(verbatim, "string"); ok && hasFormat {
		vm.writeBlob('=', (format[:min(len(format), 3)] + "   ")[:3]+":"+s)
	} else if entries, ok := t.RawGetString("map").(*lua.LTable); ok {
		vm.writeEntries('%', entries, depth)
	} else if entries, ok := t.RawGetString("set").(*lua.LTable); ok {
		vm.writeEntries('~', entries, depth)
	} else {
		return false
	}
	return true
}

// sanitize is singleLine after removing the trailing characters that are in cutset.
func (vm *VM) sanitize(s, cutset string) string {
	vm.chargeAlloc(2 * len(s))
	return singleLine(strings.TrimRight(s, cutset))
}

// writeEntries writes a map or a set.
func (vm *VM) writeEntries(kind byte, t *lua.LTable, depth int) {
	var n int64
	for range vm.entries(t) {
		n++
	}
	vm.writeInteger(kind, n)
	for key, value := range vm.entries(t) {
		vm.writeReply(key, depth+1)
		if kind == '%' {
			vm.writeReply(value, depth+1)
		}
	}
}

func (vm *VM) writeInteger(kind byte, n int64) {
	vm.charge(8)
	vm.reply = append(strconv.AppendInt(append(vm.reply, kind), n, 10), '\r', '\n')
}

func (vm *VM) writeLine(kind byte, s string) {
	vm.reply = append(vm.reply, kind)
	vm.writeText(s)
}

func (vm *VM) writeBlob(kind byte, s string) {
	vm.writeInteger(kind, int64(len(s)))
	vm.writeText(s)
}

func (vm *VM) writeText(s string) {
	vm.charge(2 + len(s)/2)
	vm.reply = append(append(vm.reply, s...), '\r', '\n')
}
