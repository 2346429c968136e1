package respapi

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/api/respapi/script"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// startWithFrozenBudget starts a server whose step budget refills only when the test adds to elapsed.
func startWithFrozenBudget(t *testing.T) (addr string, elapsed *atomic.Int64) {
	e, start := NewEvaluator(), time.Now()
	elapsed = new(atomic.Int64)
	e.budget = newStepBudget(func() time.Time { return start.Add(time.Duration(elapsed.Load())) })
	return startWithStore(t, memstore.Config{Evaluator: e}), elapsed
}

const (
	endlessLoop = `EVAL "redis.call('incr','n') while true do end" 1 n`
	longLoop    = `EVAL "for i=1,100000 do end return 1" 0`
	shortScript = `EVAL "local n=redis.call('incr','a') redis.call('expire','a',100) return n" 1 a`
)

func TestStepBudget(t *testing.T) {
	addr, elapsed := startWithFrozenBudget(t)
	c := dial(t, addr)
	checkPipeline(t, c, shortScript+" ; "+longLoop, ":1 :1")
	got := roundTrip(t, c, strings.Repeat(endlessLoop+"\r\n", 100))
	if full, busy := strings.Count(got, "-ERR script exceeded"), strings.Count(got, "-BUSY"); full != 2 || busy != 98 {
		t.Errorf("got %d scripts with a full budget and %d BUSY, want 2 and 98", full, busy)
	}
	checkPipeline(t, c, "EXISTS n ; "+shortScript+" ; "+longLoop, ":0 :2 -"+errNoSteps)
	checkPipeline(t, c, "SELECT 1 ; "+longLoop+" ; SELECT 0", "+OK :1 +OK")

	// One compilation may overdraw the budget.
	large := strings.Repeat("do local f = function() end end ", 300) + "return "
	checkPipeline(t, c, `SCRIPT LOAD "`+large+`1" ; SCRIPT LOAD "`+large+`2" ; `+shortScript, "$40 * -"+errNoSteps+" :3")

	elapsed.Add(int64(time.Second))
	checkPipeline(t, c, longLoop, ":1")
}

func TestStepBudgetOfAllTenants(t *testing.T) {
	addr, _ := startWithFrozenBudget(t)
	c, full := dial(t, addr), 0
	for db := range 20 {
		full += strings.Count(roundTrip(t, c, fmt.Sprintf("SELECT %d\r\n%s", db, endlessLoop)), "-ERR script exceeded")
	}
	if full != 6 {
		t.Errorf("got %d scripts with a full budget, want 6", full)
	}
}

func TestListingsInCallsAreBounded(t *testing.T) {
	addr, elapsed := startWithFrozenBudget(t)
	c := dial(t, addr)
	for i := range 1200 {
		roundTrip(t, c, fmt.Sprintf("SADD small %d\r\nSADD large %0400d", i, i))
	}
	checkPipeline(t, c, `EVAL "return #redis.call('smembers','small')" 1 small`, ":1200")
	checkPipeline(t, c, "MULTI ; SMEMBERS large ; DEL large ; EXEC ; SCARD large", "*QUEUED -ERR the listings are too large* :1200")
	checkPipeline(t, c, "MULTI ; DEL large ; "+strings.Repeat("SMEMBERS small ; ", 30)+"EXEC ; SCARD large", "*QUEUED -ERR * 256 KiB* :1200")

	// A listing that matches nothing costs the script itself almost no steps. Catching the error must not help.
	for _, pattern := range []string{"x", "*[" + strings.Repeat("x", 50_000) + "]"} {
		elapsed.Add(int64(time.Minute))
		const source = "redis.call('incr','n') for i=1,100 do redis.pcall('sscan','small',0,'match',ARGV[1]) end"
		checkPipeline(t, c, `EVAL "`+source+`" 2 n small `+pattern+" ; EXISTS n", "-ERR the listings are too large* :0")
	}
}

func TestManyDeclaredKeys(t *testing.T) {
	addr, _ := startServer(t, false /* portable */, nil)
	keys := strings.Join(strings.Split("abcdefghijklmnopqrst", ""), " ")
	c := dial(t, addr)
	checkPipeline(t, c, `EVAL "return {redis.call('incr','t'),redis.pcall('incr','u')}" 20 `+keys, `\*2 :1 -ERR * not declare the key 'u'*`)
	checkPipeline(t, c, `EVAL "return redis.call('get','t')" 20 `+strings.ToUpper(keys), "-ERR * not declare the key 't'*")
}

// TestUnknownCall checks calls from a newer release, and malformed calls.
func TestUnknownCall(t *testing.T) {
	e := NewEvaluator()
	for _, input := range []string{"", "\x01", "\x01\x00", "\x01\x00\x05a", "\x06\x01", "\x06\x00\x00", "\x7f\x00\x01a"} {
		if reply, commit := e.Evaluate([]byte("x"), "t", &store.Call{Input: input}, nil); commit || string(reply) != "x-"+errUnknownCall+"\r\n" {
			t.Errorf("%q: got %q and commit = %v", input, reply, commit)
		}
	}
}

func TestScriptCacheEviction(t *testing.T) {
	c := newScriptCache(5 /* maxBytes */, 3 /* maxTenantBytes */)
	add := func(tenant, names string) {
		for _, name := range []byte(names) {
			c.add(tenant, digest{name}, &script.Script{Size: 1})
		}
	}
	expect := func(want string) {
		t.Helper()
		got := ""
		for _, tenant := range c.tenants.Values() {
			got += " " + tenant.name + ":"
			for _, d := range tenant.scripts.Keys() {
				got += string(d[:1])
			}
		}
		if got != " "+want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	add("t", "aab")
	add("flood", "123456")
	expect("t:ab flood:456")
	c.get("t", digest{'a'})
	add("u", "xy")
	expect("flood:6 t:ba u:xy")
	c.flush("u")
	add("v", "pq")
	expect("flood:6 t:ba v:pq")
	c.add("t", digest{'z'}, &script.Script{Size: 9})
	expect("t:z")
}

// counterTx is a store.Tx in which every operation returns the same count.
type counterTx struct{ store.Tx }

func (counterTx) Do(_ []quipu.Op, _ bool, results []quipu.Result) { results[0].Value = 1000 }

func BenchmarkEvaluate(b *testing.B) {
	const source = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end return n"
	e := NewEvaluator()
	call := func(proc procedure, script string) *store.Call {
		return &store.Call{Names: []string{"key"}, Input: string(appendArgs([]byte{byte(proc), 0}, [][]byte{[]byte(script), []byte("60")}))}
	}
	reply, _ := e.Evaluate(nil, "t", call(procEval, source), counterTx{})
	cached := call(procEvalSHA, sha(source))
	b.ReportAllocs()
	for b.Loop() {
		if reply, _ = e.Evaluate(reply[:0], "t", cached, counterTx{}); string(reply) != ":1000\r\n" {
			b.Fatalf("got %q", reply)
		}
	}
}
