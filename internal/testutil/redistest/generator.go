package redistest

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
)

// commandGenerator generates random commands for which Quipu and Redis should give the same reply. It
// avoids the differences listed in docs/reference/resp.md, such as values that are not numbers and
// KEEPTTL on a set.
type commandGenerator struct {
	rng *rand.Rand
	// lastTTL is the last value of nextTTL. Generated TTLs are far apart, so that comparing two expiry
	// times gives the same result on both servers despite differences in timing.
	lastTTL int
}

var (
	// generalKeys can appear in any command.
	generalKeys = []string{"a", "b", "c", "d", "s1", "s2", "s3", "h1", "h2", "name"}
	// plainCounterKeys are only incremented, read and deleted, so they never expire or become sets.
	plainCounterKeys = []string{"w1", "w2"}
	// floatKeys hold only small binary fractions, for which the floating-point sums of Redis are exact.
	floatKeys = []string{"f1", "f2"}
	allKeys   = slices.Concat(generalKeys, plainCounterKeys, floatKeys)
)

// values are in the form in which Quipu returns them.
var values = []string{"0", "1", "-3", "10", "9223372036854775807", "-9223372036854775808", "0.1", "-2.75"}

func (g *commandGenerator) pick(choices ...string) string { return choices[g.rng.IntN(len(choices))] }

// nextNumberCommand returns a random command for hashes, decimals or renaming.
func (g *commandGenerator) nextNumberCommand() []string {
	pick := g.pick
	hash := func() string { return pick("h1", "h2", "h1", "h2", "a", "s1") }
	// The field "float" is like floatKeys.
	field := func() string { return pick("x", "y", "z", "\xc3\xa9") }
	anyField := func() string { return pick(field(), field(), "float") }
	float := func() string { return pick("0.5", "-0.25", "1.50", "3", "-1", "25e-2", "1E2", "+.5", "-0", "007") }
	invalidFloat := pick("x", "", " 1", "1.5.2", "nan", "inf", "-Infinity")
	// The keys b, c and d must stay counters, because they are used with KEEPTTL.
	renamed := pick("a", "s1", "s2", "h1", "h2", "name")

	commands := [][]string{
		{pick("HSET", "HMSET", "HSETNX"), hash(), field(), pick(values...)},
		{pick("HSET", "HMSET"), hash(), field(), pick(values...), field(), pick(values...)},
		{pick("HSET", "HMSET", "HSETNX", "HINCRBY", "HGET", "HLEN", "RENAME"), hash(), field(), "1", field()},
		{"HINCRBY", hash(), field(), pick("1", "-7", "0", "9223372036854775807", "1.5", "x")},
		{"HINCRBY", hash(), "float", "2"},
		{"HINCRBYFLOAT", hash(), "float", pick(float(), float(), invalidFloat)},
		{pick("HGET", "HEXISTS", "HSTRLEN", "HDEL"), hash(), anyField()},
		{pick("HMGET", "HDEL"), hash(), anyField(), anyField(), anyField()},
		{pick("HLEN", "HGETALL", "HKEYS", "HVALS"), hash()},
		{"HSCAN", hash(), "0", "COUNT", pick("1", "2", "10"), "MATCH", pick("*", "[xy]")},
		{"STRLEN", pick(allKeys...)},
		{pick("RENAME", "RENAMENX"), pick(generalKeys...), renamed},
		{"INCRBYFLOAT", pick(floatKeys...), float()},
		{"INCRBYFLOAT", "f1", invalidFloat},
		{pick("INCR", "GET", "DEL"), pick(floatKeys...)},
		{"HINCRBYFLOAT", "f2", "float", float()},
	}
	return commands[g.rng.IntN(len(commands))]
}

func (g *commandGenerator) nextTTL() string {
	g.lastTTL += 10
	return strconv.Itoa(g.lastTTL)
}

func (g *commandGenerator) nextTTLMs() string { return g.nextTTL() + "000" }

// next returns a random command, which may be invalid.
func (g *commandGenerator) next() []string {
	rng, pick := g.rng, g.pick
	if rng.IntN(3) == 0 {
		return g.nextNumberCommand()
	}
	// counter and set sometimes return a key of the other type, to provoke WRONGTYPE errors.
	counter := func() string { return pick("a", "b", "c", "d", "s1") }
	set := func() string { return pick("s1", "s2", "s3", "s2", "s3", "a") }
	anyKey := func() string { return pick(generalKeys...) }
	member := func() string { return pick("x", "y", "z", "1", "2", "\xc3\xa9", "a long member of a set") }
	delta := func() string {
		return pick("1", "-1", "5", "100", "-7", "0", "9223372036854775807", "-9223372036854775808",
			"9223372036854775808", "x", "1.5", "", " 1", "01", "+1", "-0")
	}
	value := func() string { return pick(values...) }
	unixTime := func() string {
		return pick("4102444800", "4102444801", "4102444799", "1", "0", "-5", "x", "9223372036854775807")
	}
	unixTimeMs := func() string {
		return pick("4102444800000", "4102444801234", "1", "-5", "x", "9223372036854775807")
	}
	expireCondition := func() string { return pick("NX", "XX", "GT", "LT") }

	// upTo returns 1 to n results of f.
	upTo := func(f func() string, n int) (out []string) {
		for range 1 + rng.IntN(n) {
			out = append(out, f())
		}
		return out
	}
	// optional returns one result of f or, half of the time, none.
	optional := func(f func() string) []string {
		args := upTo(f, 1)
		if rng.IntN(2) == 1 {
			return nil
		}
		return args
	}
	// randomPrefix returns the first minLen words of cmd, and a random number of the words after them.
	randomPrefix := func(minLen int, cmd ...string) []string { return cmd[:minLen+rng.IntN(len(cmd)-minLen+1)] }
	// withSomeOptions appends a random prefix of the name-value pairs in options to cmd.
	withSomeOptions := func(cmd []string, options ...string) []string {
		pairs := rng.IntN(len(options)/2 + 1)
		return append(cmd, options[:2*pairs]...)
	}
	concat := func(head []string, tail ...string) []string { return append(head, tail...) }

	// A case with two numbers is twice as likely. The default case takes the last number.
	const numCases = 46
	switch rng.IntN(numCases) {
	case 0, 1:
		return []string{pick("INCR", "decr"), counter()}
	case 2, 3:
		return []string{pick("INCRBY", "DecrBy"), counter(), delta()}
	case 4:
		return []string{"GET", anyKey()}
	case 5:
		return concat([]string{"SET", anyKey(), value()}, upTo(func() string { return pick("NX", "XX", "GET", "bad") }, 2)...)
	case 6:
		return []string{"SET", anyKey(), value()}
	case 7:
		return []string{"SET", counter(), value(), pick("EXAT", "exat"), unixTime()}
	case 8:
		return []string{"SET", counter(), value(), "PXAT", unixTimeMs()}
	case 9:
		return []string{pick("SETNX", "GETSET"), anyKey(), value()}
	case 10:
		return []string{"GETDEL", anyKey()}
	case 11:
		return concat([]string{"MGET"}, upTo(anyKey, 4)...)
	case 12:
		return []string{pick("MSET", "MSETNX"), counter(), value(), anyKey(), value()}
	case 13:
		return concat([]string{pick("DEL", "UNLINK")}, upTo(anyKey, 3)...)
	case 14:
		return concat([]string{pick("EXISTS", "TOUCH")}, upTo(anyKey, 4)...)
	case 15:
		return []string{"TYPE", anyKey()}
	case 16:
		return concat([]string{"EXPIREAT", anyKey(), unixTime()}, optional(expireCondition)...)
	case 17:
		condition := func() string { return pick("NX", "XX", "GT", "LT", "bad") }
		return concat([]string{"PEXPIREAT", anyKey(), unixTimeMs()}, upTo(condition, 2)...)
	case 18:
		return []string{pick("EXPIRETIME", "PEXPIRETIME"), anyKey()}
	case 19:
		return []string{"PERSIST", anyKey()}
	case 20, 21:
		return concat([]string{"SADD", set()}, upTo(member, 4)...)
	case 22:
		return concat([]string{"SREM", set()}, upTo(member, 3)...)
	case 23:
		return []string{"SCARD", set()}
	case 24:
		return []string{"SISMEMBER", set(), member()}
	case 25:
		return concat([]string{"SMISMEMBER", set()}, upTo(member, 3)...)
	case 26:
		return []string{"SMEMBERS", set()}
	case 27:
		return randomPrefix(1, "DBSIZE", "x")
	case 28:
		return []string{"KEYS", pick("*", "s*", "[ab]", "?", "n*e", "\\a")}
	case 29:
		return []string{pick("MULTI", "MULTI", "EXEC", "EXEC", "DISCARD")}
	case 30:
		choices := [][]string{{"UNWATCH"}, {"WATCH"}, concat([]string{"WATCH"}, upTo(anyKey, 2)...)}
		return choices[rng.IntN(len(choices))]
	case 31:
		return randomPrefix(2, "GETEX", anyKey(), pick("PERSIST", "EXAT"), pick("4102444800", "1"))
	case 32:
		name := pick("PING", "ECHO", "INCR", "INCRBY", "SET", "GET", "SADD", "EXPIREAT", "MSET", "SETNX", "EXISTS")
		return randomPrefix(1, name, "a", "1", "2") // often the wrong number of arguments
	case 33:
		return []string{pick("INCR", "DEL", "GET", "GETDEL", "TYPE"), pick(plainCounterKeys...)}
	case 34, 35:
		// EXPIRE, like SETEX below, reads the milliseconds as seconds, which only makes the TTL longer.
		return concat([]string{pick("EXPIRE", "PEXPIRE"), anyKey(), g.nextTTLMs()}, optional(expireCondition)...)
	case 36:
		return []string{"SET", counter(), value(), "EX", g.nextTTL()}
	case 37:
		return []string{pick("PSETEX", "SETEX"), counter(), g.nextTTLMs(), value()}
	case 38:
		return []string{"GETEX", anyKey(), "PX", g.nextTTLMs()}
	case 39, 40:
		return []string{pick("TTL", "PTTL"), anyKey()}
	case 41:
		return concat([]string{"SCAN", "0"}, upTo(func() string {
			return pick("MATCH", "COUNT", "TYPE", "s*", "[ab]", "1", "3", "0", "x", "set", "string", "hash")
		}, 6)...)
	case 42:
		return withSomeOptions([]string{"SCAN", "0"},
			"COUNT", fmt.Sprint(1+rng.IntN(5)), "MATCH", pick("*", "s*", "?"), "TYPE", pick("string", "set", "hash"))
	case 43:
		return withSomeOptions([]string{"SSCAN", anyKey(), "0"}, "COUNT", fmt.Sprint(1+rng.IntN(5)),
			"MATCH", pick("*", "a*", "[0-9]"))
	case 44:
		option := func() string { return pick("NX", "XX", "GET", "KEEPTTL") }
		return concat([]string{"SET", pick("b", "c", "d"), value()}, upTo(option, 3)...)
	default:
		return []string{pick("SETEX", "PSETEX"), counter(), pick("0", "-1", "x", "9223372036854775807"), value()}
	}
}
