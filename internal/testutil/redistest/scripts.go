package redistest

import (
	"crypto/sha1"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// scriptKeys are the keys that every generated script declares. Commands with misplaced arguments
// use "1" and "2" as keys.
var scriptKeys = slices.Concat(allKeys, []string{"1", "2"})

// scriptPrelude defines the variables and functions of a generated script. sorted and sign remove
// the parts of a reply that depend on the server's order of entries and on its clock.
const scriptPrelude = `local out, n, s = {}, 1, 's'
local function sorted(r)
  if r.err then return r end
  local list = {}
  for k, v in pairs(r.set or r.map or r) do list[#list + 1] = (r.set and k) or (r.map and k .. '=' .. v) or v end
  table.sort(list)
  return list
end
local function sign(r) if type(r) == 'number' then return math.min(r, 1) end return r end
local function try(...)
  local ok, r = pcall(redis.call, ...)
  return ok and r or {tostring(ok), type(r), r}
end
`

// dumpScript returns the type, the expiry and the contents of each key.
const dumpScript = scriptPrelude + `for i, key in ipairs(KEYS) do
  local kind = redis.call('type', key).ok
  local list = ({set = 'smembers', hash = 'hgetall'})[kind]
  out[i] = {key, kind, sign(redis.call('pttl', key)), list and sorted(redis.call(list, key)) or redis.call('get', key)}
end
return out`

// scriptGenerator generates random scripts for which Quipu and Redis should give the same reply. A
// script never raises an error after a write, because Redis would keep that write.
type scriptGenerator struct {
	commandGenerator
	argv []string // of the script being generated
}

// call returns an expression that passes a random command to one of the named functions.
func (g *scriptGenerator) call(functions ...string) string {
	for {
		cmd := g.next()
		name, filter := strings.ToUpper(cmd[0]), ""
		switch {
		case slices.Contains([]string{"SCAN", "SSCAN", "HSCAN", "KEYS", "DBSIZE"}, name):
			continue // Quipu rejects the command in scripts, or returns other pages
		case timeCommands[name]:
			filter = "sign"
		case entryLens[name] > 0:
			filter = "sorted"
		}
		args := make([]string, len(cmd))
		for i, word := range cmd {
			args[i] = g.argument(word)
		}
		return fmt.Sprintf("%s(%s(%s))", filter, g.pick(functions...), strings.Join(args, ", "))
	}
}

// argument returns an expression for one word of a command.
func (g *scriptGenerator) argument(word string) string {
	if i := slices.Index(scriptKeys, word); i >= 0 {
		return fmt.Sprintf("KEYS[%d]", i+1)
	}
	if n, err := strconv.ParseInt(word, 10, 48); err == nil && strconv.FormatInt(n, 10) == word && g.rng.IntN(2) == 0 {
		return word // a Lua number
	}
	g.argv = append(g.argv, word)
	return fmt.Sprintf("ARGV[%d]", len(g.argv))
}

// expand returns one of the templates. It replaces N with a number, S with a string, C with a
// condition, V with any value, R with a command's reply and B with a block, each preceded by $. If
// depth is 0, it chooses among the first few templates, which must have no such placeholders.
func (g *scriptGenerator) expand(kind byte, depth int) string {
	if kind == 'R' {
		return g.call("redis.pcall", "redis.pcall", "try")
	}
	choices := scriptTemplates[kind]
	if depth == 0 {
		choices = choices[:slices.IndexFunc(choices, func(t string) bool { return strings.Contains(t, "$") })]
	}
	parts := strings.Split(g.pick(choices...), "$")
	for i := 1; i < len(parts); i++ {
		parts[i] = g.expand(parts[i][0], depth-1) + parts[i][1:]
	}
	return strings.Join(parts, "")
}

// scriptTemplates is a grammar of Lua. It avoids negative zero, for which the servers differ, and
// numbers beyond 2^63, whose conversion depends on the processor.
var scriptTemplates = map[byte][]string{
	'N': {
		"0", "1", "2", "7", "(-3)", "0.5", "(-2.75)", "1e3", "0x10", "n", "#out", "#s", "#KEYS",
		"($N + $N)", "($N - $N)", "($N * $N % 1e4)", "($N / 4)", "($N % 5)", "($N % -3)", "(-$N + 0)", "math.floor($N)",
		"(math.ceil($N) + 0)", "math.max($N, $N)", "math.min($N, $N)", "math.abs($N)", "((tonumber($S) or -1) % 1000)",
		"($C and $N or $N)", "string.len($S)",
	},
	'S': {
		"''", "'a'", "'12'", "'-1.5'", "'a b\\r\\nc'", "s", "KEYS[1]",
		"($S .. $S)", "($S .. $N)", "tostring($N)", "tostring($C)", "type($V)", "string.upper($S)", "string.sub($S, 2, -2)",
		"string.rep($S, 2)", "string.format('%d|%5.2f|%s', $N, $N, $S)", "(string.gsub($S, '%d', '<%0>'))",
		"(string.match($S, '%a+') or '')", "table.concat({$S, $N}, ',')", "redis.sha1hex($S)",
	},
	'C': {
		"true", "false", "(n > 2)",
		"($N < $N)", "($N >= $N)", "($N == $N)", "($S == $S)", "(not $V)", "($C and $C)",
		"($C or $C)", "(type($R) == 'table')",
	},
	'V': {
		"nil", "true", "false", "{}", "3.99", "-3.99", "{1, 2, nil, 4}", "{x = 1}", "{ok = 'fine'}", "{err = 'MINE failed'}",
		"{double = 2.5}", "{big_number = '123456789012345678901234567890'}",
		"{verbatim_string = {format = 'txt', string = 'hi'}}",
		"$N", "$S", "$C", "$R", "$R", "$R", "{$V, $V}", "{$N, {$S, {$V}}}", "{map = {k = $V}}", "{set = {[$S] = true}}",
		"redis.status_reply($S)", "redis.error_reply('MINE ' .. $N)", "{pcall(error, $S)}",
		"select('#', $V, $V)", "{unpack({$N, $S})}",
	},
	'B': {
		"n = n + 1", "redis.setresp(3)", "redis.setresp(2)",
		"n = $N % 100", "s = string.sub($S, 1, 20)", "out[#out + 1] = $V", "out[#out + 1] = $R", "out[#out + 1] = $R",
		"$B\n$B", "$B\n$B\n$B", "if $C then $B else $B end", "for i = 1, 3 do n = n + i\n$B end",
		"do local i = 0 while true do i = i + 1 if i > 2 then break end $B end end", "if $C then return $V end",
		"do local f = function(x) $B return x end out[#out + 1] = f($N) end",
		"out[#out + 1] = redis.pcall('incrby', 'w1', math.floor($N) + 0.0)",
	},
}

// nextCommands returns commands that run a random script, and perhaps change the script cache.
func (g *scriptGenerator) nextCommands() [][]string {
	g.argv = nil
	var source string
	shape := g.rng.IntN(8)
	switch shape {
	case 0:
		source = dumpScript
	case 1:
		source = scriptPrelude + "return " + g.call("redis.call")
	case 2:
		source = scriptPrelude + "return " + g.expand('V', 3)
	default:
		source = scriptPrelude + g.expand('B', 4) + "\n" + g.expand('B', 4) + "\n" + g.expand('B', 4) + "\nreturn {out, n, s}"
	}
	sha := fmt.Sprintf("%x", sha1.Sum([]byte(source)))
	run := func(name, script string) []string {
		return slices.Concat([]string{name, script, strconv.Itoa(len(scriptKeys))}, scriptKeys, g.argv)
	}
	if shape == 1 && g.rng.IntN(2) == 0 {
		return [][]string{
			{"SCRIPT", "LOAD", source}, {"MULTI"}, {"INCR", "w1"}, run("EVAL", source), run("EVALSHA", sha), {"EXEC"},
		}
	}
	switch g.rng.IntN(12) {
	case 0:
		return [][]string{
			run("EVALSHA", sha), {"SCRIPT", "LOAD", source}, run(g.pick("EVALSHA", "EVALSHA_RO"), strings.ToUpper(sha)),
		}
	case 1:
		return [][]string{
			run("EVAL_RO", source), {"SCRIPT", "EXISTS", sha, "x"}, {"SCRIPT", "FLUSH"}, {"SCRIPT", "EXISTS", sha},
		}
	case 2:
		return [][]string{
			{g.pick("EVAL", "EVALSHA", "EVAL_RO"), "return #ARGV", g.pick("0", "1", "2", "-1", "x", ""), "a"},
			{"SCRIPT", g.pick("LOAD", "EXISTS", "KILL", "bad")}, {"SCRIPT", "FLUSH", g.pick("SYNC", "async", "bad")},
		}
	}
	return [][]string{run("EVAL", source)}
}

// CompareScripts is like Compare for random Lua scripts. An even seed selects RESP2, and an odd seed RESP3.
func CompareScripts(t *testing.T, quipuAddr, redisAddr string, seed uint64, scripts int) {
	t.Helper()
	gen := scriptGenerator{commandGenerator: commandGenerator{rng: rand.New(rand.NewPCG(seed, 27)), lastTTL: 10_000}}
	clients := [2]*testClient{connect(t, quipuAddr), connect(t, redisAddr)}
	send := func(cmd ...string) (replies [2]string) {
		t.Helper()
		for i, c := range clients {
			var err error
			if replies[i], err = c.do(cmd, false /* inline */); err != nil {
				t.Fatalf("seed %d, %q: %v", seed, cmd, err)
			}
		}
		return replies
	}
	send("HELLO", strconv.Itoa(2+int(seed%2)))
	send("SCRIPT", "FLUSH")
	for n := range scripts {
		commands := gen.nextCommands()
		for _, cmd := range commands {
			if got := send(cmd...); got[0] != got[1] {
				t.Fatalf("seed %d, script %d, %s:\nQuipu %q\nRedis %q\ncommands:\n%s",
					seed, n, cmd[0], got[0], got[1], strings.ReplaceAll(fmt.Sprint(commands), scriptPrelude, ""))
			}
		}
	}
}
