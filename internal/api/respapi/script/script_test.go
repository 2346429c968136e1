package script

import (
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// hostFunc adapts a function to Host.
type hostFunc func(args [][]byte, resp3 bool) []byte

func (f hostFunc) Call(args [][]byte, resp3 bool) []byte { return f(args, resp3) }

// fakeHost implements ECHO and PING as Redis does. RAW returns its argument as the encoded reply,
// and other commands fail.
var fakeHost = hostFunc(func(args [][]byte, _ bool) []byte {
	switch last := args[len(args)-1]; string(args[0]) {
	case "ECHO":
		return fmt.Appendf(nil, "$%d\r\n%s\r\n", len(last), last)
	case "PING":
		return []byte("+PONG\r\n")
	case "RAW":
		return last
	}
	return []byte("-ERR value is not an integer or out of range\r\n")
})

var testKeys, testArgs = []string{"k1", "k2"}, []string{"10", "a b"}

func mustCompile(t testing.TB, source string) *Script {
	t.Helper()
	s, err := Compile(source)
	if err != nil {
		t.Fatalf("compile %.200q: %v", source, err)
	}
	return s
}

// eval compiles and runs a script with testKeys and testArgs. It returns the reply, with "SHA" for the script's name.
func eval(vm *VM, source string, req Request) (string, Outcome) {
	s, err := Compile(source)
	if err != nil {
		return "-" + err.Error() + "\r\n", Outcome{Failed: true}
	}
	req.Script, req.Keys, req.Args = s, testKeys, testArgs
	if req.Host == nil {
		req.Host = fakeHost
	}
	reply, outcome := vm.Run(nil, &req)
	return strings.ReplaceAll(string(reply), s.SHA, "SHA"), outcome
}

const recordingFile = "testdata/redis.txt"

// recordedCase matches a script in recordingFile, and the quoted reply on the next line if there is one.
var recordedCase = regexp.MustCompile(`(?m)^((?:[^#\s]|#!).*)\n(?:\t(".*")\n)?`)

// recordedReplies returns pairs of a script and Redis's reply.
func recordedReplies(t testing.TB) (cases [][2]string) {
	text, err := os.ReadFile(recordingFile)
	if err != nil {
		t.Fatal(err)
	}
	for _, match := range recordedCase.FindAllStringSubmatch(string(text), -1) {
		reply, _ := strconv.Unquote(match[2])
		cases = append(cases, [2]string{strings.ReplaceAll(match[1], "¶", "\n"), reply})
	}
	return cases
}

// TestRecordedReplies uses one VM for all scripts, so it also detects state that outlives a run.
func TestRecordedReplies(t *testing.T) {
	vm := NewVM()
	for _, c := range recordedReplies(t) {
		if got, _ := eval(vm, c[0], Request{}); got != c[1] {
			t.Errorf("%s\n got %q\nwant %q", c[0], got, c[1])
		}
	}
}

func TestRESP3RoundTrip(t *testing.T) {
	for _, encoded := range []string{
		"_\r\n", "#t\r\n", "#f\r\n", ",1.5\r\n", ",-inf\r\n", "(123\r\n", "=6\r\ntxt:ab\r\n", "~1\r\n$1\r\na\r\n",
		"%2\r\n$1\r\nb\r\n:1\r\n$1\r\na\r\n*2\r\n+OK\r\n-ERR x\r\n",
	} {
		source := fmt.Sprintf("redis.setresp(3) return redis.call('RAW', %q)", encoded)
		if got, _ := eval(NewVM(), source, Request{}); got != encoded {
			t.Errorf("a round trip through Lua changed %q to %q", encoded, got)
		}
	}
}

// TestOutcomes covers the failures for which Redis has no counterpart or another message.
func TestOutcomes(t *testing.T) {
	vm := NewVM()
	for _, c := range []struct {
		source, want string
		failed       bool
	}{
		{`return redis.error_reply('NO x')`, "-NO x\r\n", false},
		{`return redis.pcall('FAIL')`, "-ERR value is not", false},
		{`redis.call('FAIL')`, "-ERR value is not", true},
		{`error({})`, "-ERR unknown error script", true},
		{`error(('x'):rep(1e5), 0)`, "-ERR " + strings.Repeat("x", maxErrorBytes-4) + " script", true},
		{`return cmsgpack.pack(1)`, "-ERR user_script:1: 'cmsgpack' is not supported", true},
		{`return loadstring('return 1')`, "-ERR user_script:1: 'loadstring' is not supported", true},
		{`return _G['(set)']`, "-ERR user_script:1: Script attempted to access nonexistent", true},
		{`local t = {} t[1] = t return t`, "-ERR reached lua stack limit", true},
		{
			`local t = {} t[1] = t return cjson.encode(t)`,
			"-ERR user_script:1: Cannot serialise, excessive nesting", true, //nolint:misspell
		},
		{`return cjson.decode(('['):rep(1e4))`, "-ERR user_script:1: Found too many nested", true},
		{`return ('a'):rep(1e4):match(('a?'):rep(1e4))`, "-ERR user_script:1: pattern too complex", true},
		{`local function f() return 1 + f() end f()`, "-ERR user_script:1: stack overflow", true},
		{`local function f() ('a'):gsub('a', f) end f()`, "-ERR user_script:1: stack overflow", true},
		{`local function f() table.sort({1, 2}, f) end f()`, "-ERR user_script:1: stack overflow", true},
		{`return setmetatable({}, {__index=function(t, k) return t[k] end}).x`, "-ERR user_script:1: stack overflow", true},
		{`local function f() error(select(2, pcall(f)), 0) end f()`, "-ERR user_script:1: stack overflow", true},
		{`local function f(...) return 1 + f(1, unpack({}, 1, 7000)) end f()`, "-ERR user_script:1: registry overflow", true},
		{`pcall(redis.call, 'RAW', '?\r\n') return 1`, "-ERR internal error: malformed reply", true},
		{"\nreturn +", "-ERR Error compiling script (new function): user_script:2: syntax error near '+'\r\n", true},
		{"if x then\n", "-ERR Error compiling script (new function): user_script:2: syntax error near '<eof>'\r\n", true},
		{"return 1e+ ", "-ERR Error compiling script (new function): user_script:1: malformed number", true},
		{"break", "-ERR Error compiling script (new function): user_script:1: no loop to break\r\n", true},
		{"::a:: goto a", "-ERR Error compiling script (new function): user_script:1: goto and labels", true},
		{strings.Repeat(" ", MaxSourceBytes+1), "-ERR script has 65537 bytes, the limit is 65536\r\n", true},
		{`return 1`, ":1\r\n", false},
	} {
		got, outcome := eval(vm, c.source, Request{})
		if !strings.HasPrefix(got, c.want) || outcome.Failed != c.failed || outcome.Stopped {
			t.Errorf("%.100s\n got %.200q, %+v\nwant %.200q, failed: %t", c.source, got, outcome, c.want, c.failed)
		}
	}
}

func TestRunsAreIsolated(t *testing.T) {
	const observe = `return {KEYS, ARGV, KEYS.x or 0, getmetatable(ARGV) or 0, math.random(1e9), false, (next(_G))}`
	want, wantOutcome := eval(NewVM(), observe, Request{})
	vm := NewVM()
	for _, ending := range []string{"", "error()", "while true do end", "pcall(redis.call, 'RAW', '')"} {
		eval(vm, `KEYS[3], KEYS.x = 1, 1 setmetatable(ARGV, {}) math.randomseed(7) redis.setresp(3) `+ending,
			Request{MaxSteps: 5000})
		if got, outcome := eval(vm, observe, Request{}); got != want || outcome != wantOutcome {
			t.Errorf("after a script that ends with %q: got %q, %+v, want %q, %+v", ending, got, outcome, want, wantOutcome)
		}
	}
	if got, _ := eval(vm, observe, Request{Seed: 1}); got == want {
		t.Errorf("the seed does not affect math.random: %q", got)
	}
}

func TestFailureKeepsEarlierReplies(t *testing.T) {
	s := mustCompile(t, `#!lua flags=no-writes`+"\n"+`local t = {1} t[2] = t return t`)
	got, _ := NewVM().Run([]byte("+OK\r\n"), &Request{Script: s})
	if !strings.HasPrefix(string(got), "+OK\r\n-ERR") || strings.Count(string(got), "\n") != 2 || !s.NoWrites {
		t.Errorf("got %q and NoWrites %t, want the earlier reply, one error and true", got, s.NoWrites)
	}
}

// FuzzRun checks that no script causes a Go panic, and that a reused VM behaves like a new one.
func FuzzRun(f *testing.F) {
	for _, c := range recordedReplies(f) {
		f.Add(c[0])
	}
	address := regexp.MustCompile(`(?i)0x[0-9a-f]+`)
	reused := NewVM()
	f.Fuzz(func(t *testing.T, source string) {
		req := Request{MaxSteps: 50_000}
		got, outcome := eval(reused, source, req)
		if outcome.Failed && (strings.Contains(got, "runtime error") || strings.Contains(got, "interface conversion")) {
			t.Fatalf("Go panic: %q", got)
		}
		if outcome.Failed && (got[0] != '-' || strings.IndexAny(got, "\r\n") != len(got)-2) {
			t.Fatalf("the reply of a failed script is not one error: %q", got)
		}
		if want, _ := eval(NewVM(), source, req); got != want && !address.MatchString(got) {
			t.Fatalf("a reused VM returned %q, and a new VM %q", got, want)
		}
	})
}

func BenchmarkIncrementAndExpire(b *testing.B) {
	for name, reply := range map[string][]byte{"commands=1": []byte(":1000\r\n"), "commands=2": []byte(":1\r\n")} {
		b.Run(name, func(b *testing.B) {
			vm, req := NewVM(), &Request{
				Script: mustCompile(b,
					`local n=redis.call('INCR',KEYS[1]) if n==1 then redis.call('EXPIRE',KEYS[1],ARGV[1]) end return n`),
				Keys: []string{"requests:alice"},
				Args: []string{"60"},
				Host: hostFunc(func([][]byte, bool) []byte { return reply }),
			}
			var got []byte
			b.ReportAllocs()
			for b.Loop() {
				got, _ = vm.Run(got[:0], req)
			}
			if string(got) != string(reply) {
				b.Fatalf("got %q, want %q", got, reply)
			}
		})
	}
}
