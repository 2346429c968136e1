package respapi

import (
	"net"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

const noDigest = "0123456789012345678901234567890123456789"

func sha(source string) string {
	d := digestOf([]byte(source))
	return string(d[:])
}

// checkPipeline sends commands, which are separated by " ; ", as one pipeline. want is a glob
// pattern for the result of roundTrip.
func checkPipeline(t *testing.T, c net.Conn, commands, want string) {
	t.Helper()
	if got := roundTrip(t, c, strings.ReplaceAll(commands, " ; ", "\r\n")); !matchGlob(want+" ", got) {
		t.Errorf("%.300s:\ngot  %.300q\nwant %q", commands, got, want)
	}
}

// startWithStore starts a server whose in-memory store has the given configuration.
func startWithStore(t *testing.T, cfg memstore.Config) (addr string) {
	p, err := pool.New(pool.Config{Store: memstore.New(cfg), Deadline: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	addr, _ = startServer(t, false /* portable */, func(c *Config) { c.Backend = p })
	return addr
}

func TestScripts(t *testing.T) {
	const incr = "return redis.call('incr',KEYS[1])"
	evalIncr := `EVAL "` + incr + `" 1 a`
	forEachIOModel(t, func(t *testing.T, portable bool) {
		addr, _ := startServer(t, portable, nil)
		for _, row := range []struct{ send, want string }{
			{"INCR a ; " + evalIncr + " ; INCR a ; EVALSHA " + strings.ToUpper(sha(incr)) + " 1 a ; GET a", ":1 :2 :3 :4 $1 4"},
			{`EVAL "return {KEYS,ARGV}" 2 a b c ""`, `\*2 \*2 $1 a $1 b \*2 $1 c $0 `},
			{
				"EVAL return x ; EVAL return 2 a ; EVAL return -1",
				"-ERR value is not * -ERR * greater than number of args -ERR * negative",
			},
			{`EVAL return 1 "" ; EVAL "return (" 0`, "-ERR invalid key: * -ERR Error compiling script*"},
			{"EVALSHA x 0 ; EVALSHA " + noDigest + " 0", "-" + errNoScript + " -" + errNoScript},

			// The cache belongs to a tenant.
			{"SCRIPT LOAD return ; SCRIPT EXISTS x " + sha("return"), "$40 " + sha("return") + ` \*2 :0 :1`},
			{"SCRIPT LOAD return ; SCRIPT FLUSH ASYNC ; EVALSHA " + sha("return") + " 0", "$40 * +OK -" + errNoScript},
			{
				"SCRIPT LOAD return ; SELECT 1 ; EVALSHA " + sha("return") +
					" 0 ; SCRIPT FLUSH ; SELECT 0 ; EVALSHA " + sha("return") + " 0",
				"$40 * +OK -" + errNoScript + " +OK +OK $-1",
			},
			{
				"SCRIPT KILL ; SCRIPT LOAD ; SCRIPT FLUSH x ; SCRIPT x",
				"-NOTBUSY * -ERR wrong number * -ERR SCRIPT FLUSH * -ERR unknown sub*",
			},

			// Only a script that returns commits.
			{`EVAL "redis.call('incr',KEYS[1]) error('x')" 1 a ; EXISTS a`, "-ERR * :0"},
			{`EVAL "redis.call('incr',KEYS[1]) redis.call('sadd',KEYS[1],1)" 1 a ; EXISTS a`, "-WRONGTYPE * :0"},
			{`EVAL "redis.call('incr',KEYS[1]) while true do end" 1 a ; EXISTS a`, "-ERR * :0"},
			{`EVAL "redis.call('incr',KEYS[1]) return {err='MINE x'}" 1 a ; EXISTS a`, "-MINE x :1"},
			{
				`SET b 1 ; EVAL "return {redis.call('msetnx','a',1,'b',2),redis.call('mget','a','b')}" 2 a b`,
				`+OK \*2 :0 \*2 $-1 $1 1`,
			},

			{`EVAL "return redis.call('incr','b')" 1 a ; EXISTS b`, "-ERR the script did not declare the key 'b'* :0"},
			{`EVAL "return redis.call('mget','a','b')" 1 a`, "-ERR the script did not declare the key 'b'*"},
			{`EVAL "return redis.call('smembers','b')" 1 a`, "-ERR the script did not declare the key 'b'*"},
			{
				`SET a 1 ; EVAL "return redis.call('rename','a','b')" 1 a ; EXISTS b`,
				"+OK -ERR the script did not declare the key 'b'* :0",
			},
			{`EVAL "return redis.call('set','a','x')" 1 a`, "-ERR value is not a plain number*"},
			{
				`EVAL "return redis.call('zadd','a',1,1)" 1 a`,
				"-ERR Unknown Redis command called from script: sorted sets are out of scope*",
			},
			{`EVAL "return redis.call('get')" 0`, "-ERR Wrong number of args*"},
			{`EVAL "return {redis.call('ping'),redis.call('echo','x')}" 0`, `\*2 +PONG $1 x`},
			{
				`EVAL_RO "` + incr + `" 1 a ; EVALSHA_RO ` + sha(incr) + " 1 a ; EXISTS a",
				"-ERR Write commands * -ERR Write commands * :0",
			},
			{
				"SELECT _node ; " + evalIncr + " ; QUIPU.ONCE k EVAL return 0 ; EVAL return 0",
				"+OK -ERR tenants * -ERR tenants * $-1",
			},

			// Listings.
			{
				`HSET h f 1.5 ; SADD s x y ; ` +
					`EVAL "redis.call('sadd','s','z') return {redis.call('smembers','s'),redis.call('hgetall','h')}" 2 s h`,
				`:1 :2 \*2 \*3 $1 x $1 y $1 z \*2 $1 f $3 1.5`,
			},
			{
				"MULTI ; HSET h f 1 g 2 ; HGETALL h ; HKEYS h ; HVALS h ; HSCAN h 0 COUNT 1 MATCH g ; SMEMBERS h ; DEL h ; EXEC",
				`*QUEUED \*7 :2 \*4 $1 f $1 1 $1 g $1 2 \*2 $1 f $1 g \*2 $1 1 $1 2 \*2 $1 0 \*2 $1 g $1 2 -` +
					errWrongType + " :1",
			},
			{
				"HSET h f 1 ; HELLO 3 ; MULTI ; HGETALL h ; SMEMBERS s ; SSCAN s 1 ; EXEC",
				`*QUEUED \*3 %1 $1 f $1 1 ~0 -ERR invalid cursor*`,
			},
			{
				`SET a 1 ; WATCH a ; MULTI ; RENAME a b ; MSET c 1 d 2 ; HKEYS "" ; PING ; EXEC ; EXISTS b c d`,
				`*QUEUED \*4 +OK +OK -ERR invalid key* +PONG :3`,
			},
			{"WATCH a ; INCR a ; MULTI ; HKEYS h ; INCR a ; EXEC ; GET a", `*QUEUED \*-1 $1 1`},
			{"MULTI ; INCR a ; SELECT 1 ; HKEYS h ; EXEC ; EXISTS a", "*QUEUED -EXECABORT * select is not supported * :0"},
			{"SELECT _node ; MULTI ; INCR a ; HKEYS h ; EXEC", `*QUEUED \*2 -ERR tenants * \*0`},

			// Transactions.
			{"MULTI ; INCR a ; " + evalIncr + " ; EVAL error() 0 ; INCR a ; EXEC", `*QUEUED \*4 :1 :2 -ERR * :3`},
			{"WATCH a ; MULTI ; " + evalIncr + " ; EVAL error() 0 ; EXEC ; GET a", `*QUEUED \*2 :1 -ERR * $1 1`},
			{"WATCH a ; " + evalIncr + " ; MULTI ; " + evalIncr + " ; EXEC ; GET a", `+OK :1 +OK +QUEUED \*-1 $1 1`},

			// The protocol may change in the middle of a burst.
			{"EVAL return 0 ; HELLO 3 ; EVAL return 0 ; RESET ; EVAL return 0", "$-1 %7 * _ +RESET $-1"},
			{"HELLO 3 ; HELLO ; CLIENT GETNAME ; RESET ; CLIENT GETNAME", "%7 * %7 * _ +RESET $-1"},

			// Request IDs.
			{
				"QUIPU.ONCE k1 REPLAYED " + evalIncr + " ; SCRIPT FLUSH ; " +
					"QUIPU.ONCE k1 REPLAYED EVALSHA " + sha(incr) + " 1 a ; GET a",
				`\*2 :0 :1 +OK \*2 :1 :1 $1 1`,
			},
			{
				"QUIPU.ONCE k2 REPLAYED EVALSHA " + sha(incr) + " 1 a ; SADD a x ; " +
					"QUIPU.ONCE k2 " + evalIncr + " ; DEL a ; QUIPU.ONCE k2 " + evalIncr,
				"-" + errNoScript + " :1 -WRONGTYPE * :1 :1",
			},
			{
				"QUIPU.ONCE k3 EVAL return 1 a b ; QUIPU.ONCE k3 EVAL return 1 a c ; " +
					"QUIPU.ONCE k3 EVAL return 2 a b ; QUIPU.ONCE k3 EVAL '' 1 a b",
				"$-1 -IDREUSED * -IDREUSED * -IDREUSED *",
			},
			{
				`QUIPU.ONCE k4 EVAL "return {map={a=false}}" 0 ; HELLO 3 ; QUIPU.ONCE k4 REPLAYED EVAL "return {map={a=false}}" 0`,
				`\*2 $1 a $-1 %7 * \*2 :1 %1 $1 a _`,
			},
			{
				`QUIPU.ONCE k5 EVAL "redis.call('incr','a') return ('x'):rep(5000)" 1 a ; EXISTS a`,
				"-ERR * to 4 KiB, * not applied :0",
			},

			// Sizes.
			{`EVAL "return #ARGV[1]" 0 ` + strings.Repeat("x", 60_000), ":60000"},
			{
				"MULTI ; INCR a ; HKEYS h ; " + strings.Repeat("ECHO "+strings.Repeat("x", 50_000)+" ; ", 3) + "EXEC ; EXISTS a",
				"* 128 KiB :0",
			},
			{`EVAL "redis.call('incr','a') return ('x'):rep(300000)" 1 a ; EXISTS a`, "-ERR * :0"},
		} {
			c := dial(t, addr)
			roundTrip(t, c, "FLUSHALL\r\nSCRIPT FLUSH")
			checkPipeline(t, c, row.send, row.want)
		}
	})
}

// TestScriptCommandSet checks that a script can call only commands on its keys, and a few others.
func TestScriptCommandSet(t *testing.T) {
	addr, _ := startServer(t, false /* portable */, nil)
	c := dial(t, addr)
	for _, command := range []string{
		"select 1", "multi", "exec", "watch a", "scan 0", "keys *", "dbsize", "randomkey",
		"flushdb", "flushall", "eval return 0",
		"eval_ro return 0", "script flush", "quipu.once k incr a", "auth x", "hello", "reset",
		"quit", "info", "config get x", "client id",
	} {
		checkPipeline(t, c, `EVAL "return redis.pcall(unpack(ARGV))" 1 a `+command,
			"-ERR This Redis command is not allowed from script")
	}
}

func TestScriptPermissions(t *testing.T) {
	s := startSecuredServer(t, false /* portable */)
	const write, read = `eval "return redis.pcall('incr','k')" 1 k`, `eval "return redis.call('exists','k')" 1 k`
	for _, row := range []struct{ login, want string }{
		{"auth $read-t", "+OK -ERR The user executing the script can't run * :0"},
		{"auth $write-t; auth $unknown", "+OK -WRONGPASS * -NOAUTH the last AUTH failed* :0"},
		{"auth $write-t; select other", "+OK -NOPERM * -NOPERM the last SELECT was denied* :0"},
		{"auth $write-t", "+OK :1 :1"},
		{"auth $write-other", "+OK :1 :1"},
	} {
		if got := s.send(t, dial(t, s.addr), row.login+"; "+write+"; "+read); !matchGlob(row.want, got) {
			t.Errorf("%s: got %q, want %q", row.login, got, row.want)
		}
	}
}

func TestScriptTimeIsLogTime(t *testing.T) {
	now := func() time.Time { return time.UnixMilli(1_700_000_000_123) }
	c := dial(t, startWithStore(t, memstore.Config{Evaluator: newTestEvaluator(), Now: now}))
	checkPipeline(t, c, `EVAL "return redis.call('time')" 0`, `\*2 $10 1700000000 $6 123000`)
}

func TestScriptAtNameLimit(t *testing.T) {
	limits := new(limit.Tenants)
	limits.Set(nil, limit.PerTenant{quipu.DefaultTenant: 1})
	c := dialLimited(t, false /* portable */, limits)
	checkPipeline(t, c, `EVAL "return redis.pcall('mset','a',1,'b',1)" 2 a b ; DBSIZE`, "-NAMELIMIT * :0")
}

func TestScriptErrorsAreCounted(t *testing.T) {
	addr, s := startServer(t, false /* portable */, nil)
	roundTrip(t, dial(t, addr), `EVAL error() 0`+"\r\n"+`EVAL "redis.pcall('x') return {{err='E'},'-x'}" 0`)
	if got := s.Stats().Errors; got != 2 {
		t.Errorf("got %d errors, want 2", got)
	}
}

// TestScriptsAreAtomic runs a read followed by a write from several connections.
func TestScriptsAreAtomic(t *testing.T) {
	addr, _ := startServer(t, false /* portable */, nil)
	const clients, calls = 4, 300
	const increment = `EVAL "redis.call('set','a',(redis.call('get','a') or 0)+1)" 1 a`
	var wg sync.WaitGroup
	for range clients {
		c := dial(t, addr)
		wg.Go(func() {
			roundTrip(t, c, strings.Repeat(increment+"\r\nINCR a\r\n", calls))
		})
	}
	wg.Wait()
	checkPipeline(t, dial(t, addr), "GET a", "$4 "+strconv.Itoa(2*clients*calls))
}

func TestScriptOutcomes(t *testing.T) {
	faults := make(chan memstore.Fault, 2)
	faults <- memstore.FailBefore
	faults <- memstore.LoseResult
	close(faults)
	nextFault := func(*store.Batch) memstore.Fault { return <-faults }
	c := dial(t, startWithStore(t, memstore.Config{Evaluator: newTestEvaluator(), Fault: nextFault}))
	const command = `QUIPU.ONCE k REPLAYED EVAL "return redis.call('incr','a')" 1 a`
	checkPipeline(t, c, command, "-* not applied")
	checkPipeline(t, c, command, "-UNKNOWN *")
	checkPipeline(t, c, command+" ; GET a", `\*2 :1 :1 $1 1`)
}

func TestScriptReplyNeedsMemory(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		addr, b := startWithBudget(t, portable, time.Hour)
		holder := holdLargePart(t, b)
		c := dial(t, addr)
		const command = `EVAL "return ('x'):rep(200000)" 0 ; EVAL "return 1" 0`
		checkPipeline(t, c, command, "-UNKNOWN the node has no memory * :1")
		holder.Close()
		checkPipeline(t, c, command, "$200000 x* :1")
	})
}

// TestEvalFingerprint pins the fingerprint, because stores keep it across upgrades.
func TestEvalFingerprint(t *testing.T) {
	args := [][]byte{[]byte("EVAL"), []byte("return"), []byte("1"), []byte("key"), []byte("arg")}
	if got, want := evalFingerprint(procEval, args), uint64(13508397673030656620); got != want {
		t.Errorf("got %d, want %d", got, want)
	}
}
