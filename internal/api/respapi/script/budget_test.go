package script

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
)

// sequence joins n copies of format, in which %[1]d is the copy's index.
func sequence(format string, n int, separator string) string {
	parts := make([]string, n)
	for i := range parts {
		parts[i] = fmt.Sprintf(format, i)
	}
	return strings.Join(parts, separator)
}

// forever repeats a statement. s and s2 are long equal strings, and t is a list of 5,000 numbers.
func forever(setup, statement string) string {
	return `local s, s2, t, i, x = ('1'):rep(1e5), ('1'):rep(1e5), {}, 0 for i = 1, 5000 do t[i] = -i end ` +
		setup + ` while true do i = i + 1 ` + statement + ` end`
}

const indexChain = `local o = {f=type} for i = 1, 90 do o = setmetatable({}, {__index=o, __newindex=o}) end`

// runaways has a script for each kind of work. Each would run, or allocate, without end or nearly so.
var runaways = map[string]string{
	"loop":       `while true do end`,
	"arithmetic": `local x = 0.5 while true do x = -(x * 1.5 + 1000) / 1.5 end`,
	"globals":    `while true do local a, b, c, d = math.pi, redis.call, KEYS[1], string.len end`,
	"tail calls": `local function f() return f() end f()`,
	"many registers": `local function f() if f == 1 then local ` + sequence("v%d", 190, ",") +
		` end end while true do f() end`,
	"caught stop":    `while true do pcall(function() while true do end end) end`,
	"handled stop":   `local function f() while true do end end xpcall(f, f) return 1`,
	"pcall":          forever(``, `pcall(type, 1)`),
	"errors":         forever(`local function f() return nil < 1 end`, `pcall(f) pcall(math.floor)`),
	"long errors":    forever(``, `pcall(assert, false, s) pcall(error, s)`),
	"stack overflow": forever(`local function f() f() end`, `pcall(f)`),
	"Go recursion":   forever(`local function f() ('a'):gsub('a', f) end`, `pcall(f)`),
	"metamethods": forever(`local function f(a) return a + 1 end local o = setmetatable({}, {__add=f})`,
		`pcall(f, o)`),
	"pcall recursion": `local function f() pcall(f) pcall(f) pcall(f) end f()`,
	"closures":        forever(``, `t[i] = function() return i, x end`),
	"open upvalues":   upvalues(`while true do f(-1) end`),
	"new upvalues":    upvalues(`while true do local g = function() return ` + sequence("v%d", 50, ",") + ` end end`),
	"varargs":         `local function f(...) return f(...) end f(unpack({}, 1, 5000))`,
	"results": forever(`local function f(n) if n == 0 then return unpack(t) end return 1, f(n - 1) end`,
		`f(190)`),
	"doubling":      `local s = 'x' while true do s = s .. s end`,
	"concatenation": forever(``, `x = i .. ':' .. i / 7`),
	"comparison":    forever(``, `x = s < s2 or s == s2`),
	"long keys":     forever(`for i = 1, 20 do t['k' .. i] = 1 end`, `t[s] = t[s2]`),
	"coercion":      forever(``, `x = '1' + i`),
	"hard numbers":  forever(``, `x = tonumber('4.9e-324')`),
	"long numbers":  forever(`s = '0.' .. ('0'):rep(320) .. ('7'):rep(400)`, `x = tonumber(s)`),
	"not numbers":   forever(``, `x = tonumber('a') or tonumber(s, 2)`),
	"modulo":        forever(``, `x = 1e308 % 3 + math.fmod(1e308, 3e-300)`),
	"powers":        forever(``, `x = 1.0000001 ^ 1234567890123.5 + math.sin(1e300)`),
	"new tables":    forever(``, `x = {x}`),
	"new records":   forever(``, `x = {a=x, [0]=1}`),
	"array growth":  forever(``, `t[#t + 1] = i`),
	"sparse growth": forever(``, `t[i * 1e4] = i`),
	"hash growth":   forever(``, `t['k' .. i] = i`),
	"index chain":   forever(indexChain, `x = o.x o.y = nil o:f()`),
	"deleted keys":  forever(`t = {} for i = 1, 5000 do t[-i] = 1 t[-i] = nil end`, `next(t)`),
	"deleted ahead": forever(`t = {a=1} for i = 1, 3000 do t[-i] = 1 t[-i] = nil end t.b = 1`, `next(t, 'a')`),
	"deleted strings": forever(`t = {} for i = 1, 20 do t[i .. 'k'] = 1 t[s:sub(i)] = 1 t[s:sub(i)] = nil end`,
		`table.maxn(t)`),
	"holes":            forever(`for i = 1, 5000 do t[i] = nil end`, `x = #t next(t) t[1] = 1 table.remove(t)`),
	"pairs":            forever(``, `for k in pairs(t) do end for k in ipairs(t) do end`),
	"insert":           forever(``, `table.insert(t, 1, i)`),
	"insert far":       `table.insert({}, -2^31, 1)`,
	"remove":           forever(``, `t[5000] = table.remove(t, 1)`),
	"sort":             forever(``, `t[i % 5000 + 1] = i * 7919 % 1000 table.sort(t)`),
	"sort strings":     forever(`t = {s, s2, s, s2}`, `table.sort(t)`),
	"sort function":    forever(``, `table.sort(t, rawequal)`),
	"unpack":           forever(``, `unpack(t) unpack(t, -5000, 0)`),
	"table.concat":     `local t = {} for i = 1, 5000 do t[i] = '' end table.concat(t, ('x'):rep(1e6))`,
	"rep":              `return ('x'):rep(2^31 - 1)`,
	"rep nothing":      forever(``, `x = (''):rep(2^31 - 1)`),
	"upper":            forever(``, `x = s:upper()`),
	"byte":             forever(``, `s:byte(1, 5000)`),
	"format":           forever(``, `x = ('%d %5s %x'):format(i, i, i)`),
	"format floats":    forever(``, `x = ('%99.99f %.99e'):format(1e308, 5e-324)`),
	"format strings":   forever(``, `x = ('%s%q'):format(s, s)`),
	"tostring":         forever(``, `x = tostring(t) x = bit.tohex(i)`),
	"backtracking":     `return ('a'):rep(100):find(('a*'):rep(20) .. 'b')`,
	"long sets":        forever(`local p = '[' .. ('%a'):rep(1000) .. ']'`, `s:find(p)`),
	"balanced":         forever(``, `s:find('%b12')`),
	"plain search":     forever(`local p = s:sub(5e4) .. '2'`, `s:find(p, 1, true)`),
	"gmatch":           forever(``, `for a in s:gmatch('(.)()') do end`),
	"gsub":             forever(``, `s:gsub('.', '%0%1')`),
	"gsub growth":      forever(``, `s:gsub('', s)`),
	"sha1hex":          forever(``, `redis.sha1hex(s)`),
	"encode":           forever(``, `cjson.encode(t)`),
	"encode escapes":   forever(`s = ('\1'):rep(1e4)`, `cjson.encode(s)`),
	"encode shared":    `local t = {} for i = 1, 60 do t = {t, t} end cjson.encode(t)`,
	"decode":           forever(`s = '[' .. ('{"a":[1.5]},'):rep(1000) .. '1]'`, `cjson.decode(s)`),
	"decode small":     forever(``, `cjson.decode('1')`),
	"commands":         forever(``, `redis.pcall('PING')`),
	"long commands":    forever(``, `redis.call('ECHO', s)`),
	"long replies":     forever(`s = '*5000\r\n' .. ('+a\r\n'):rep(5000)`, `redis.call('RAW', s)`),
	"shared reply":     `local t = {} for i = 1, 60 do t = {t, t} end return t`,
	"shared map reply": `local t = {} for i = 1, 60 do t = {map={t, t}} end return t`,
	"long reply":       `local s, t = ('x'):rep(1e5), {} for i = 1, 5000 do t[i] = s end return t`,
}

// upvalues runs a statement below 40 calls that each have 50 open upvalues.
func upvalues(statement string) string {
	names := sequence("v%d", 50, ",")
	return `local function f(n) if n < 0 then return end local ` + names +
		` local g = function() return ` + names + ` end ` +
		`if n > 0 then f(n - 1) end ` + statement + ` end f(40)`
}

// compileBombs are sources that are expensive to compile.
var compileBombs = map[string]string{
	"parentheses": "return " + strings.Repeat("(", 32000) + "1" + strings.Repeat(")", 31999),
	"unclosed":    "return " + strings.Repeat("{", 65000),
	"tables":      "return " + strings.Repeat("{", 32000) + strings.Repeat("}", 32000),
	"blocks":      strings.Repeat("do ", 9000) + strings.Repeat("end ", 9000),
	"negations":   "return " + strings.Repeat("- ", 32000) + "1",
	"sum":         "return x" + strings.Repeat("+1", 32000),
	"sums":        strings.Repeat("x=x"+strings.Repeat("+1.5", 190)+" ", 80),
	"concat":      "return x" + strings.Repeat("..x", 21000),
	"constants":   sequence("f(%d)", 9000, ""),
	"numbers":     strings.Repeat("f(5e-324)", 7000),
	"functions":   strings.Repeat("f(function()end)", 4000),
	"assignments": strings.Repeat("a.b=c ", 10000),
	"targets":     strings.Repeat("a,", 32000) + "a=1",
	"loops":       strings.Repeat("for a in b do end ", 3500),
	"scopes": strings.Repeat("return function("+sequence("v%d", 150, ",")+") ", 50) + strings.Repeat("f(g)", 6000) +
		strings.Repeat(" end", 50),
}

// allocated returns the number of bytes that f allocates.
func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func TestRunawaysAreStopped(t *testing.T) {
	const limit = MaxSteps / 3 // keeps the test fast
	const maxAllocatedBytes = 24 * limit
	vm := NewVM()
	for name, source := range runaways {
		var reply string
		var outcome Outcome
		bytes := allocated(func() { reply, outcome = eval(vm, source, Request{MaxSteps: limit}) })
		want := (Outcome{Failed: true, Stopped: true, Steps: limit})
		if outcome != want || !strings.Contains(reply, "exceeded the limit") {
			t.Errorf("%s: got %.200q, %+v, want %+v", name, reply, outcome, want)
		}
		if bytes > maxAllocatedBytes {
			t.Errorf("%s: allocated %d bytes, want at most %d", name, bytes, maxAllocatedBytes)
		}
	}
}

// TestEveryBudget stops a script at each possible point. It must either complete or report the stop.
func TestEveryBudget(t *testing.T) {
	const source = `local function f() return redis.call('ECHO', ('a'):gsub('a', 'b') .. 1) end
		return {select(2, pcall(f)), select(2, xpcall(error, f))}`
	vm := NewVM()
	want, full := eval(vm, source, Request{})
	for limit := 1; limit <= full.Steps; limit++ {
		got, outcome := eval(vm, source, Request{MaxSteps: limit})
		stop := limit < full.Steps
		if outcome != (Outcome{Failed: stop, Stopped: stop, Steps: limit}) || (got != want) != stop {
			t.Fatalf("limit %d of %d: got %q, %+v", limit, full.Steps, got, outcome)
		}
	}
}

func TestCompileBombsAreRejected(t *testing.T) {
	const maxAllocatedBytes = 96 << 20
	for name, source := range compileBombs {
		var err error
		bytes := allocated(func() { _, err = Compile(source) })
		if err == nil || !strings.HasPrefix(err.Error(), "ERR Error compiling") || bytes > maxAllocatedBytes {
			t.Errorf("%s: got error %v after allocating %d bytes, want a compilation error", name, err, bytes)
		}
	}
}

// TestLargeScriptsRun checks that the limits leave room for scripts much larger than those of rate limiters.
func TestLargeScriptsRun(t *testing.T) {
	for source, want := range map[string]string{
		"local n = 0\n" + sequence("if redis.call('ECHO', %[1]d) == '%[1]d' then n = n + 1 end", 500, "\n") +
			" return n": ":500\r\n",
		"return #{" + sequence("'v%d'",
			1000, ",") + "}": ":1000\r\n",
		"local n = 0 for i = 1, " +
			"100000 do n = n + i end return n": ":5000050000\r\n",
		"local t = {} for i = 1, 4000 do t[i] = redis.call('ECHO', 'key:' .. " +
			"i) end return #t": ":4000\r\n",
	} {
		if got, _ := eval(NewVM(), source, Request{}); got != want {
			t.Errorf("%.80s: got %q, want %q", source, got, want)
		}
	}
}

// BenchmarkRunaway measures a whole budget for each kind of work. Use it to calibrate the costs.
func BenchmarkRunaway(b *testing.B) {
	for name, source := range runaways {
		b.Run(name, func(b *testing.B) {
			vm, req := NewVM(), &Request{Script: mustCompile(b, source), Host: fakeHost}
			b.ReportAllocs()
			for b.Loop() {
				vm.Run(nil, req)
			}
		})
	}
}

func BenchmarkCompileBomb(b *testing.B) {
	for name, source := range compileBombs {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				Compile(source)
			}
		})
	}
}
