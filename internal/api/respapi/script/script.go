// Package script runs Lua 5.1 scripts in a sandbox, with the libraries, conversions and error
// replies of Redis 7.0. It knows nothing about commands: a Host executes them.
//
// The interpreter is gopher-lua, which neither limits a script nor matches Lua 5.1 exactly. Three
// measures close the gap:
//
//  1. Every run has a budget of steps that bounds both time and memory (budget.go). It does not
//     depend on the clock, so a script cannot fail because the machine is busy.
//  2. Compile rewrites the syntax tree (rewrite.go). Operators whose cost depends on their operands
//     become calls of Go functions that charge steps (operators.go), and constructs that gopher-lua
//     miscompiles become simpler ones.
//  3. The libraries are implemented here. gopher-lua's pattern matcher cannot be interrupted, and
//     its table functions assume another layout (table.go). Many of its other functions return wrong
//     results: tonumber("1e3") is nil, math.floor("010") is 8, and string.format is fmt.Sprintf. The
//     rest call Go's standard library, so wrapping them would take as much code as replacing them.
//
// The package uses only gopher-lua's public API.
package script

import (
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/parse"
)

// MaxSourceBytes is the maximum length of a script's source.
const MaxSourceBytes = 64 << 10

const (
	chunkName     = "user_script"
	maxUpvalues   = 60       // per function, as in Lua 5.1
	functionBytes = 20 << 10 // the buffers that gopher-lua allocates for each compiled function
)

// A Script is a compiled script. It is immutable, and any number of VMs may run it concurrently.
type Script struct {
	SHA      string // the SHA-1 of the source, in lowercase hexadecimal
	Size     int    // estimated memory, in bytes
	NoWrites bool   // the shebang has the flag no-writes, which the Host must enforce

	proto        *lua.FunctionProto
	maxRegisters int // of any function
}

// SHA returns the name of a script: the SHA-1 of its source, in lowercase hexadecimal.
func SHA(source string) string {
	sum := sha1.Sum([]byte(source))
	return hex.EncodeToString(sum[:])
}

// Compile compiles a script. The text of an error is a one-line error reply that starts with "ERR".
// A failed compilation can take as long as MaxSteps steps.
func Compile(source string) (*Script, error) {
	if len(source) > MaxSourceBytes {
		return nil, fmt.Errorf("ERR script has %d bytes, the limit is %d", len(source), MaxSourceBytes)
	}
	s := &Script{SHA: SHA(source), Size: len(source)}
	body, err := s.parseShebang(source)
	if err != nil {
		return nil, errors.New("ERR " + singleLine(err.Error()))
	}
	if err := s.compile(body); err != nil {
		return nil, errors.New("ERR Error compiling script (new function): " + singleLine(describeSyntaxError(err, body)))
	}
	return s, nil
}

// parseShebang applies a first line such as "#!lua flags=no-writes". It returns the source with that line left empty.
func (s *Script) parseShebang(source string) (body string, err error) {
	if !strings.HasPrefix(source, "#!") {
		return source, nil
	}
	line, _, ok := strings.Cut(source, "\n")
	if !ok {
		return "", errors.New("Invalid script shebang") //nolint:staticcheck // Redis's text
	}
	words := strings.Fields(line)
	if words[0] != "#!lua" {
		return "", fmt.Errorf("Unexpected engine in script shebang: %s", words[0]) //nolint:staticcheck // Redis's text
	}
	for _, option := range words[1:] {
		flags, ok := strings.CutPrefix(option, "flags=")
		if !ok {
			return "", fmt.Errorf("Unknown lua shebang option: %s", option) //nolint:staticcheck // Redis's text
		}
		for flag := range strings.SplitSeq(flags, ",") {
			switch flag {
			case "no-writes":
				s.NoWrites = true
			case "", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys":
			default:
				return "", fmt.Errorf("Unexpected flag in script shebang: %s", flag) //nolint:staticcheck // Redis's text
			}
		}
	}
	return source[len(line):], nil
}

func (s *Script) compile(source string) (err error) {
	defer func() {
		if cause := recover(); cause != nil { // the rewriter reports errors by panicking
			err = fmt.Errorf("%v", cause)
		}
	}()
	chunk, err := parse.Parse(strings.NewReader(source), chunkName)
	if err != nil {
		return err
	}
	chunk = rewrite(chunk, source)
	if s.proto, err = lua.Compile(chunk, chunkName); err != nil {
		return err
	}
	return s.addFunction(s.proto)
}

// addFunction checks and measures a compiled function and the functions nested in it.
func (s *Script) addFunction(f *lua.FunctionProto) error {
	if len(f.DbgUpvalues) > maxUpvalues {
		return fmt.Errorf("%s:%d: function has more than %d upvalues", chunkName, f.LineDefined, maxUpvalues)
	}
	f.IsVarArg &^= lua.VarArgNeedsArg // Lua 5.0's table "arg" would be allocated without a charge
	s.Size += functionBytes + 32*len(f.Code) + 64*len(f.Constants)
	s.maxRegisters = max(s.maxRegisters, int(f.NumUsedRegisters))
	for _, nested := range f.FunctionPrototypes {
		if err := s.addFunction(nested); err != nil {
			return err
		}
	}
	return nil
}

// describeSyntaxError formats an error of gopher-lua as "user_script:LINE: message".
func describeSyntaxError(err error, source string) string {
	if e, ok := errors.AsType[*parse.Error](err); ok {
		if e.Pos.Line == parse.EOF {
			return fmt.Sprintf("%s:%d: %s near '<eof>'", chunkName, 1+strings.Count(source, "\n"), e.Message)
		}
		return fmt.Sprintf("%s:%d: %s near '%.80s'", chunkName, e.Pos.Line, e.Message, e.Token)
	}
	if e, ok := errors.AsType[*lua.CompileError](err); ok {
		return fmt.Sprintf("%s:%d: %s", chunkName, max(e.Line, 1), e.Message)
	}
	return err.Error()
}
