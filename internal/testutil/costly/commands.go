package costly

import (
	"crypto/sha1"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
)

func longName(i int) string { return pad("", i, quipu.MaxNameBytes) }

// worstPattern makes a matcher scan a long character class at every byte of a name.
var worstPattern = "*[" + strings.Repeat("#", limit.PatternBytes-3) + "]"

const (
	// entryBytes is the space for operations in a log entry.
	entryBytes = limit.EntryBytes - 64<<10
	// opBytes is the size of an operation with options in a log entry, without its name and item.
	opBytes = 48 + 64 + len(Tenant)
	// mediumBytes is the length of names with which a transaction reaches its limits of commands and bytes together.
	mediumBytes = limit.EntryBytes/limit.BatchOps - opBytes - 50
	// longArgBytes leaves space for the rest of a command.
	longArgBytes = limit.CommandBytes - 1<<10
	// never is a time, in seconds or in milliseconds, that is always in the future.
	never = "4000000000000"
)

// expand returns the words of template. It replaces $c, $s and $h with a name of the given length for counter, set or
// hash i, and $i with i.
func expand(template string, i, nameBytes int) []string {
	words := strings.Fields(template)
	for w, word := range words {
		switch {
		case word == "$i":
			words[w] = strconv.Itoa(i)
		case word[0] == '$':
			words[w] = pad(word[1:], i, nameBytes)
		}
	}
	return words
}

func commands(operation string, build func() [][]string) Case {
	return Case{Operation: operation, Encode: func() Request { return sendCommands(build(), "") }}
}

func command(args ...string) Case {
	return commands(args[0], func() [][]string { return [][]string{args} })
}

// longArg returns the case of a command that ends in an argument of the maximum size.
func longArg(name, allowedError string) Case {
	return Case{Operation: name, Encode: func() Request {
		return sendCommands([][]string{{name, strings.Repeat("x", longArgBytes)}}, allowedError)
	}}
}

// repeated returns the case of a command that has n repetitions of tail.
func repeated(head, tail string, n int) Case {
	return commands(strings.Fields(head)[0], func() [][]string {
		args := strings.Fields(head)
		for i := range n {
			args = append(args, expand(tail, i, len("c100000"))...)
		}
		return [][]string{args}
	})
}

// manyArgs repeats tail up to the limit of arguments.
func manyArgs(head, tail string) Case {
	return repeated(head, tail, (limit.CommandArgs-len(strings.Fields(head)))/len(strings.Fields(tail)))
}

// fullEntry repeats tail until the write fills a log entry, or reaches the limit of arguments. size
// is the number of bytes that each repetition takes in the entry.
func fullEntry(head, tail string, size int) Case {
	return repeated(head, tail, min(entryBytes/size, (limit.CommandArgs-2)/len(strings.Fields(tail))))
}

func multi(template string, n int) [][]string {
	list := [][]string{{"multi"}}
	for i := range n {
		list = append(list, expand(template, i, mediumBytes))
	}
	return append(list, []string{"exec"})
}

// transaction repeats a command in the longest transaction.
func transaction(template string) Case {
	return commands(strings.Fields(template)[0], func() [][]string { return multi(template, limit.BatchOps) })
}

// pipeline repeats a command that a transaction cannot queue.
func pipeline(template string) Case {
	return commands(strings.Fields(template)[0], func() [][]string {
		return slices.Repeat([][]string{strings.Fields(template)}, 1000)
	})
}

// renames renames one counter back and forth in a transaction that fills a log entry.
func renames(name string) Case {
	return commands(name, func() [][]string {
		pair := [][]string{{name, "here", "there"}, {name, "there", "here"}}
		return slices.Concat([][]string{{"multi"}, {"set", "here", "1"}}, slices.Repeat(pair, 1750), [][]string{{"exec"}})
	})
}

// scripts returns a transaction of scripts that declare the most keys, all of them different.
func scripts(name string) Case {
	const source = "return #KEYS"
	return commands(name, func() [][]string {
		script := source
		if strings.HasPrefix(name, "evalsha") {
			script = fmt.Sprintf("%x", sha1.Sum([]byte(source)))
		}
		list := [][]string{{"script", "load", source}, {"multi"}}
		for call := range entryBytes / (limit.CallNames * (48 + len("k100000 "))) {
			args := []string{name, script, strconv.Itoa(limit.CallNames)}
			for i := range limit.CallNames {
				args = append(args, "k"+strconv.Itoa(call*limit.CallNames+i))
			}
			list = append(list, args)
		}
		return append(list, []string{"exec"})
	})
}

// shrinkingTransactions ends each transaction with large replies, at positions that no later
// transaction reaches. A result slice that is truncated instead of zeroed keeps all of these replies.
func shrinkingTransactions() (list [][]string) {
	const transactions, replies = 32, 12
	for i := range transactions {
		exists := append([]string{"exists"}, slices.Repeat([]string{"k"}, 100+replies*(transactions-i))...)
		list = append(list, []string{"multi"}, exists)
		list = append(list, slices.Repeat([][]string{{"eval_ro", "return string.rep('x', 250000)", "0"}}, replies)...)
		list = append(list, []string{"exec"}, []string{"dbsize"}) // DBSIZE ends the burst
	}
	return list
}

// flush runs a command that deletes data. FLUSHDB is harmless in a tenant of its own, and FLUSHALL is only queued.
func flush(name, end string) Case {
	return commands(name, func() [][]string {
		flushes := slices.Repeat([][]string{{name}}, limit.AdminCommands)
		return slices.Concat([][]string{{"select", "flushed"}, {"multi"}}, flushes, [][]string{{end}})
	})
}

func commandCases() []Case {
	const plainOpBytes = opBytes - 64 + len("c100000")
	cases := []Case{
		manyArgs("mget", "$a"), manyArgs("exists", "$a"), manyArgs("touch", "$a"),
		manyArgs("smismember listed", "$a"), manyArgs("hmget fields", "$a"),
		repeated("watch", "$a", 1000),

		fullEntry("mset", "$m 1", plainOpBytes+64), fullEntry("del", "$m", plainOpBytes),
		fullEntry("msetnx", "$m 1", plainOpBytes+64), fullEntry("unlink", "$m", plainOpBytes),
		fullEntry("sadd s", "$a", plainOpBytes+1), fullEntry("srem s", "$a", plainOpBytes+1),
		fullEntry("hset h", "$a 1", plainOpBytes+1), fullEntry("hmset h", "$a 1", plainOpBytes+1),
		fullEntry("hdel h", "$a", plainOpBytes+1),
		renames("rename"), renames("renamenx"),

		command("keys", worstPattern), command("keys", "*").variant("all"),
		command("scan", "0", "COUNT", "1000", "MATCH", worstPattern), manyArgs("scan 0", "COUNT 1000").variant("options"),
		command("sscan", "listed", "0", "COUNT", "1000", "MATCH", worstPattern),
		command("hscan", "fields", "0", "COUNT", "1000", "MATCH", worstPattern),
		command("smembers", "listed"), command("hgetall", "fields"), command("hkeys", "fields"), command("hvals", "fields"),
		pipeline("randomkey"), pipeline("dbsize"),

		scripts("eval"), scripts("evalsha"), scripts("eval_ro"), scripts("evalsha_ro"),
		commands("eval_ro", shrinkingTransactions).variant("replies"),
		command("script", "load", strings.Repeat("do local t = {1, 2} end\n", 600)),

		command(slices.Concat([]string{"config", "get"}, slices.Repeat([]string{worstPattern}, limit.ConfigPatterns))...),
		manyArgs("command info", "evalsha_ro"), pipeline("command").variant("all"), manyArgs("info", "keyspace"),
		manyArgs("hello 2", "SETNAME $a"), manyArgs("expire absent "+never, "NX").variant("options"),
		longArg("echo", ""), longArg("ping", ""), longArg("quit", ""), longArg("auth", "ERR AUTH"),
		pipeline("reset"), pipeline("function flush"), flush("flushdb", "exec"), flush("flushall", "discard"),
		commands("multi", func() [][]string { return multi("exists $c $s $h $x $y", 9000) }),
		commands("exec", func() [][]string { return multi("incr $c", limit.BatchOps) }),
		commands("discard", func() [][]string {
			return append(multi("incr $c", limit.BatchOps)[:limit.BatchOps], []string{"discard"})
		}),
	}
	for _, template := range []string{
		"set $c 1 EX " + never, "setnx $c 1", "setex $c " + never + " 1", "psetex $c " + never + " 1", "getset $c 1",
		"incr $c", "decr $c", "incrby $c 2", "decrby $c 1", "increx $c", "quipu.once $i incr $c", "incrbyfloat $f 0.5",
		"get $c", "strlen $c", "type $c", "getex $c PERSIST", "expire $c " + never, "pexpire $c " + never,
		"expireat $c " + never, "pexpireat $c " + never, "ttl $s", "pttl $s", "expiretime $s", "pexpiretime $s",
		"persist $c", "getdel $c", "scard $s", "sismember listed $s",
		"hsetnx $h f 1", "hincrby $h f 1", "hincrbyfloat $h g 0.5", "hget $h f", "hexists $h f", "hstrlen $h f", "hlen $h",
		"unwatch", "readonly", "readwrite", "quipu.age", "select $c", "time", "client info",
		"latency latest", "slowlog get",
	} {
		cases = append(cases, transaction(template))
	}
	return cases
}
