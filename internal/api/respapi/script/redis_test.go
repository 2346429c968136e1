//go:build integration

package script

import (
	"bufio"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/redistest"
)

var (
	rewriteFlag = flag.Bool("rewrite", false, "record Redis's replies in "+recordingFile)
	programs    = flag.Int("programs", 500, "the number of random programs of each kind")
)

// redisConn is a connection to Redis that returns encoded replies.
type redisConn struct {
	t *testing.T
	net.Conn
	r *bufio.Reader
}

func dialRedis(t *testing.T, addr string, resp3 bool) *redisConn {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	c := &redisConn{t, conn, bufio.NewReader(conn)}
	if resp3 {
		c.do("HELLO", "3")
	}
	return c
}

func (c *redisConn) do(command ...string) string {
	io.WriteString(c, redistest.EncodeCommand(command, false /* inline */))
	reply, err := redistest.ReadValue(c.r)
	if err != nil {
		c.t.Fatalf("%q: %v", command, err)
	}
	return reply
}

// eval is the counterpart of the function eval.
func (c *redisConn) eval(source string) string {
	reply := c.do(slices.Concat([]string{"EVAL", source, strconv.Itoa(len(testKeys))}, testKeys, testArgs)...)
	return strings.ReplaceAll(reply, SHA(source), "SHA")
}

func TestRecordedRepliesAreRedis(t *testing.T) {
	redis := dialRedis(t, redistest.Start(t), true /* resp3 */)
	if *rewriteFlag {
		text, _ := os.ReadFile(recordingFile)
		recorded := recordedCase.ReplaceAllStringFunc(string(text), func(old string) string {
			line, _, _ := strings.Cut(old, "\n")
			return fmt.Sprintf("%s\n\t%q\n", line, redis.eval(strings.ReplaceAll(line, "¶", "\n")))
		})
		if err := os.WriteFile(recordingFile, []byte(recorded), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range recordedReplies(t) {
		if got := redis.eval(c[0]); got != c[1] {
			t.Errorf("%s\n   Redis %q\nrecorded %q", c[0], got, c[1])
		}
	}
}

// TestCommandRepliesMatchRedis passes each type of reply through a script, in both protocols.
func TestCommandRepliesMatchRedis(t *testing.T) {
	addr := redistest.Start(t)
	conns := map[bool]*redisConn{false: dialRedis(t, addr, false), true: dialRedis(t, addr, true)}
	conns[false].eval(`redis.call('HSET', 'h', 'f', 1) redis.call('SADD', 's', 'a') redis.call('ZADD', 'z', 0.1, 'a')`)
	host := hostFunc(func(args [][]byte, resp3 bool) []byte {
		var command []string
		for _, arg := range args {
			command = append(command, string(arg))
		}
		return []byte(conns[resp3].do(command...))
	})
	for _, command := range []string{
		`'GET', 'x'`, `'GET', 'h'`, `'HMGET', 'h', 'f', 'x', 'f'`, `'HGETALL', 'h'`,
		`'HGETALL', 'x'`, `'SMEMBERS', 's'`, `'HLEN', 'h'`,
		`'ZSCORE', 'z', 'a'`, `'TYPE', 'h'`, `'LPOP', 'x', 2`, `'HSCAN', 'h', 0`, `'LOLWUT', 'VERSION', 1`,
	} {
		for _, version := range []int{2, 3} {
			source := fmt.Sprintf(`redis.setresp(%d) local r = redis.pcall(%s) return {type(r), r}`, version, command)
			want := conns[true].eval(source)
			if got, _ := eval(NewVM(), source, Request{Host: host}); got != want {
				t.Errorf("%s\nQuipu %q\nRedis %q", source, got, want)
			}
		}
	}
}

// grammar maps each symbol to its alternatives, which are separated by " | ". The first alternative is
// not recursive. Numbers (N) and arbitrary values (V) are separate so that most programs run to the end.
var grammar = map[string]string{
	"PROGRAM": `local a, b, c, u, v, t, log, fuel = 1, 2, 3, nil, false, {1, 2, x=3}, {}, 40
		local function show(x) return x ~= x and 'nan' or x == 0 and 0 or tostring(x) end -- hides the signs of zero and NaN
		local function p(...) for i = 1, select('#', ...) do log[#log + 1] = show((select(i, ...))) end return ... end
		local function two(x) return x, 7 end local g = two
		local function f(c, ...) $S $S return $N, ... end
		$S $S p(f($N, $V)) $S p(a, b, c, u, v, t[1], t[2], t.x, (g(1))) return log`,
	"S": `$L = $N | $L, $L = $N, $N | $L, u, $L = $N, $V, $N | u, v = $V | $L, $L = two($N) | v = $V | ` +
		`u = $V, $V | p($V, $V) | local a = $N | local b, u = $N | local u, v = $V, $V | if $V then $S $S end | ` +
		`if $V then $S elseif $V then $S else $S end | do $S $S end | for a = 1, 2 do $B end | ` +
		`for b, v in ipairs({$N, $N}) do $B end | for c in next, {1, 2} do $B end | ` +
		`while $V do fuel = fuel - 1 if fuel < 0 then break end $B end | ` +
		`repeat fuel = fuel - 1 $S until fuel < 0 or $V | g = function(b) a = a + 1 return c + b end | ` +
		`p((g($N))) | p((pcall(function(...) $S if $V then error() end $S end))) | ` +
		`p((function(a, b) $S return $V end)($N, $N))`,
	"B": `$S | $S $S | break | $S if $V then $S break end $S`,
	"L": `a | b | c | t[1] | t[2] | t.x`,
	"N": `$L | $L | $K | $N + $N | $N - $N | $N * $K | ($N) % 7 | -($N) | ($V and $N or $N) | (p($N)) | ` +
		`(two($N)) | #{$N, two($N)} | math.max($N, $N) | ({$N, x=$N}).x | ('010' + $N) | #($K .. $K)`,
	"K": `1 | 2 | 0.5 | 1000`,
	"V": `u | v | nil | true | false | 's' | $N | $V and $V | $V or $V | ($V and $V) | ($V or $V) | ` +
		`not ($V) | ($N < $N) | ($N >= $N) | (($V) == ($V)) | (u ~= $N) | two($V) | p($V)`,

	"TABLE": `local t, log = $I, {}
		local function sum() local n = 0 for k, v in pairs(t) do n = n + v * (1 + (tonumber(k) or 99)) end
			log[#log + 1] = n end
		$O $O $O sum() $O $O $O sum() for k = -1, 7 do log[#log + 1] = t[k] or 0 end return {log, t.x or 0, next(t) == nil}`,
	"I": `{} | {1, 2, 3} | {nil, 2, nil} | {x=1, [3]=2} | {[2]=5, 1, nil, 3} | cjson.decode('[4]')`,
	"O": `t[$Y] = 3 | t[$Y] = 4 | t[$Y] = nil | $O $O | $O $O $O | sum() | for k, v in pairs(t) do t[k] = v + 1 end | ` +
		`for k, v in pairs(t) do log[1] = (log[1] or 0) + v if v % 2 == 1 then t[k] = nil end end`,
	"Y": `1 | 2 | 3 | 4 | 5 | 0 | -1 | 1.5 | 'x' | 'y' | 2^27`,

	"MATCH": `local s, p = '$T$T$T', '$P$P' local r = {} for a, b in s:gmatch(p) do r[#r + 1] = {a, b} end
		return {r, {s:find(p)}, {s:match(p, 2)}, {s:gsub(p, '<%1>')}}`,
	"T": `a | b | 1 | ( | ) | - | $T$T | $T$T$T`,
	"P": `$C | $C* | $C+ | $C- | $C? | ($P) | () | $P$P | $P$P | ^ | $ | %b() | %f[%a] | (.)%1`,
	"C": `a | b | . | %a | %D | %( | %- | [ab] | [^a] | [a-c%d] | [%a-]`,

	"FORMAT": `local x = $X + 0 ` +
		`return {string.format('%$F$W$D', x), tostring(x), redis.call('ECHO', x)} -- adding 0 clears the sign of zero`,
	"F": ` | - | + | 0 | # | +0 | -0`,
	"W": ` | 8 | 20 | .1 | .3 | 12.5 | .17`,
	"D": `d | x | o | u | e | f | g | G | s`,
	"X": `1 | 7 | 0.1 | 2.5 | 1e5 | 123456789 | 1e-4 | ` +
		`-($X) | ($X + $X) | ($X * $X) | ($X / 3) | ($X % 0.7) | math.floor($X)`,
}

var symbol = regexp.MustCompile(`\$[A-Z]`)

func generate(rng *rand.Rand, name string, depth int) string {
	alternatives := strings.Split(grammar[name], " | ")
	if depth <= 0 {
		alternatives = alternatives[:1]
	}
	return symbol.ReplaceAllStringFunc(alternatives[rng.IntN(len(alternatives))], func(s string) string {
		if s == "$S" {
			return generate(rng, "S", depth-1) + ";"
		}
		return generate(rng, s[1:], depth-1)
	})
}

// TestRandomProgramsMatchRedis looks for miscompiled code, and for differences in tables, patterns and formats.
func TestRandomProgramsMatchRedis(t *testing.T) {
	redis, vm := dialRedis(t, redistest.Start(t), true /* resp3 */), NewVM()
	for _, kind := range []string{"PROGRAM", "TABLE", "MATCH", "FORMAT"} {
		failed := 0
		for seed := range uint64(*programs) {
			source := generate(rand.New(rand.NewPCG(seed, 0)), kind, 3+int(seed%4))
			got, outcome := eval(vm, source, Request{})
			want := redis.eval(source)
			if outcome.Failed && want[0] == '-' {
				failed++ // Redis's messages include the names of variables
			} else if got != want {
				t.Errorf("%s, seed %d: %s\nQuipu %q\nRedis %q", kind, seed, source, got, want)
				break
			}
		}
		if failed > *programs/4 {
			t.Errorf("%s: %d of %d programs failed on both sides", kind, failed, *programs)
		}
	}
}
