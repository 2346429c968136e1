package respapi

import (
	"sort"
	"strings"
)

// command describes a Redis command. Exactly one of plan and run is set. Both return the text of an
// error reply, or "" on success.
type command struct {
	name string
	// arity follows the Redis convention: the number of arguments including the command name, negated
	// if it is only a minimum.
	arity int
	flags commandFlags
	// plan appends the command's operations and reply to the current burst. It must not block.
	plan func(s *session, args [][]byte) string
	// run executes a barrier command and writes its reply. It may block.
	run func(s *session, args [][]byte) string

	// Positions of the key arguments, as reported by COMMAND.
	firstKey, lastKey, keyStep int
}

type commandFlags int

const (
	cmdWrite   commandFlags = 1 << iota // modifies data
	cmdRead                             // only reads data
	cmdNoQueue                          // runs immediately inside MULTI instead of being queued
	cmdProbe                            // a health check, which does not count as a client request
)

// acceptsArgCount reports whether c can be called with n arguments, including the command name.
func (c *command) acceptsArgCount(n int) bool {
	if c.arity < 0 {
		return n >= -c.arity
	}
	return n == c.arity
}

// commandTable maps lowercase names to commands.
type commandTable map[string]*command

func newCommandTable() commandTable {
	commands := []*command{
		{name: "incr", arity: 2, flags: cmdWrite, plan: planIncr, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "decr", arity: 2, flags: cmdWrite, plan: planDecr, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "incrby", arity: 3, flags: cmdWrite, plan: planIncrBy, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "decrby", arity: 3, flags: cmdWrite, plan: planDecrBy, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "increx", arity: -2, flags: cmdWrite, plan: planIncrEx, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "get", arity: 2, flags: cmdRead, plan: planGet, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "set", arity: -3, flags: cmdWrite, plan: planSet, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "setnx", arity: 3, flags: cmdWrite, plan: planSetNX, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "setex", arity: 4, flags: cmdWrite, plan: planSetEx, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "psetex", arity: 4, flags: cmdWrite, plan: planPSetEx, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "getset", arity: 3, flags: cmdWrite, plan: planGetSet, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "getdel", arity: 2, flags: cmdWrite, plan: planGetDel, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "getex", arity: -2, flags: cmdWrite, plan: planGetEx, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "mget", arity: -2, flags: cmdRead, plan: planMGet, firstKey: 1, lastKey: -1, keyStep: 1},
		{name: "mset", arity: -3, flags: cmdWrite, plan: planMSet, firstKey: 1, lastKey: -1, keyStep: 2},
		{name: "msetnx", arity: -3, flags: cmdWrite, plan: planMSetNX, firstKey: 1, lastKey: -1, keyStep: 2},
		{name: "del", arity: -2, flags: cmdWrite, plan: planDel, firstKey: 1, lastKey: -1, keyStep: 1},
		{name: "unlink", arity: -2, flags: cmdWrite, plan: planDel, firstKey: 1, lastKey: -1, keyStep: 1},
		{name: "exists", arity: -2, flags: cmdRead, plan: planExists, firstKey: 1, lastKey: -1, keyStep: 1},
		{name: "touch", arity: -2, flags: cmdRead, plan: planExists, firstKey: 1, lastKey: -1, keyStep: 1},
		{name: "type", arity: 2, flags: cmdRead, plan: planType, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "expire", arity: -3, flags: cmdWrite, plan: planExpire(unitSeconds, asDuration), firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "pexpire", arity: -3, flags: cmdWrite, plan: planExpire(unitMilliseconds, asDuration), firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "expireat", arity: -3, flags: cmdWrite, plan: planExpire(unitSeconds, asUnixTime), firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "pexpireat", arity: -3, flags: cmdWrite, plan: planExpire(unitMilliseconds, asUnixTime), firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "ttl", arity: 2, flags: cmdRead, plan: planTTL(unitSeconds, asDuration), firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "pttl", arity: 2, flags: cmdRead, plan: planTTL(unitMilliseconds, asDuration), firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "expiretime", arity: 2, flags: cmdRead, plan: planTTL(unitSeconds, asUnixTime), firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "pexpiretime", arity: 2, flags: cmdRead, plan: planTTL(unitMilliseconds, asUnixTime), firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "persist", arity: 2, flags: cmdWrite, plan: planPersist, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "sadd", arity: -3, flags: cmdWrite, plan: planSAdd, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "srem", arity: -3, flags: cmdWrite, plan: planSRem, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "scard", arity: 2, flags: cmdRead, plan: planSCard, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "sismember", arity: 3, flags: cmdRead, plan: planSIsMember, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "smismember", arity: -3, flags: cmdRead, plan: planSMIsMember, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "smembers", arity: 2, flags: cmdRead, run: runSMembers, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "sscan", arity: -3, flags: cmdRead, run: runSScan, firstKey: 1, lastKey: 1, keyStep: 1},
		{name: "scan", arity: -2, flags: cmdRead, run: runScan},
		{name: "keys", arity: 2, flags: cmdRead, run: runKeys},
		{name: "randomkey", arity: 1, flags: cmdRead, run: runRandomKey},
		{name: "dbsize", arity: 1, flags: cmdRead, run: runDBSize},
		{name: "flushdb", arity: -1, flags: cmdWrite, plan: planFlushDB},
		{name: "flushall", arity: -1, flags: cmdWrite, plan: planFlushAll},
		{name: "multi", arity: 1, flags: cmdNoQueue, plan: planMulti},
		{name: "exec", arity: 1, flags: cmdNoQueue, plan: planExec},
		{name: "discard", arity: 1, flags: cmdNoQueue, plan: planDiscard},
		{name: "watch", arity: -2, flags: cmdNoQueue, run: runWatch, firstKey: 1, lastKey: -1, keyStep: 1},
		{name: "unwatch", arity: 1, plan: planUnwatch},
		{name: "quipu.once", arity: -3, flags: cmdWrite, plan: planOnce, firstKey: 3, lastKey: 3, keyStep: 1},
		{name: "readonly", arity: 1, plan: planReadOnly(true)},
		{name: "readwrite", arity: 1, plan: planReadOnly(false)},
		{name: "quipu.age", arity: 1, plan: planAge},
		{name: "ping", arity: -1, flags: cmdProbe, plan: planPing},
		{name: "echo", arity: 2, plan: planEcho},
		{name: "select", arity: 2, plan: planSelect},
		{name: "hello", arity: -1, plan: planHello},
		{name: "quit", arity: -1, flags: cmdNoQueue, plan: planQuit},
		{name: "reset", arity: 1, flags: cmdNoQueue, plan: planReset},
		{name: "auth", arity: -2, plan: planAuth},
		{name: "time", arity: 1, plan: planTime},
		{name: "client", arity: -2, plan: planClient},
		{name: "config", arity: -2, plan: planConfig},
		{name: "function", arity: -2, plan: planFunction},
		{name: "info", arity: -1, run: runInfo},
		{name: "command", arity: -1, plan: planCommand},
	}
	m := make(commandTable, len(commands))
	for _, c := range commands {
		m[c.name] = c
	}
	return m
}

// maxKeywordBytes is the maximum length of a command name or option keyword.
const maxKeywordBytes = 16

// lookup returns the named command, or nil. It ignores case and does not allocate.
func (t commandTable) lookup(name []byte) *command {
	if len(name) > maxKeywordBytes {
		return nil
	}
	var lower [maxKeywordBytes]byte
	for i, c := range name {
		if c >= 'A' && c <= 'Z' {
			c += 'a' - 'A'
		}
		lower[i] = c
	}
	return t[string(lower[:len(name)])]
}

const (
	// maxQuotedBytes limits each piece of client input that is quoted in an error reply.
	maxQuotedBytes = 128
	// unknownCommandCutoff is the text length at which unknownCommand stops quoting arguments.
	unknownCommandCutoff = 160
)

// unknownCommand returns Redis's error text for an unknown command.
func unknownCommand(args [][]byte) string {
	var b strings.Builder
	b.WriteString("ERR unknown command '")
	b.WriteString(sanitize(args[0]))
	b.WriteString("', with args beginning with: ")
	for _, a := range args[1:] {
		if b.Len() >= unknownCommandCutoff {
			break
		}
		b.WriteString("'" + sanitize(a) + "' ")
	}
	return b.String()
}

// sanitize truncates client input and removes line breaks, so that it can be quoted in an error reply.
func sanitize(b []byte) string {
	if len(b) > maxQuotedBytes {
		b = b[:maxQuotedBytes]
	}
	return strings.Map(func(r rune) rune {
		if r == '\r' || r == '\n' {
			return ' '
		}
		return r
	}, string(b))
}

func (t commandTable) names() []string {
	out := make([]string, 0, len(t))
	for n := range t {
		out = append(out, n)
	}
	sort.Strings(out)
	return out
}
