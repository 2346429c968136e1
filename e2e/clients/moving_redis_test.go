//go:build integration

package clients

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/testutil/redistest"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// TestMovingFromRedis follows the guide under live traffic, and compares every value and expiry with Redis's.
func TestMovingFromRedis(t *testing.T) {
	t.Parallel()
	starts := []string{"no"}
	if e2e.LongTier {
		starts = append(starts, "yes")
	}
	for _, appendOnly := range starts {
		t.Run("appendonly "+appendOnly, func(t *testing.T) {
			m := newRedisMove(t)
			// Automatic rewrites follow each other closely, unless the recipe stops them.
			m.do("CONFIG", "SET", "appendonly", appendOnly)
			m.do("CONFIG", "SET", "auto-aof-rewrite-min-size", 1, "auto-aof-rewrite-percentage", 1)
			m.do("EVAL", "for i = 1, ARGV[1] do redis.call('SET', 'idle:' .. i, i, 'EX', 3600 + i) end return 0", 0,
				e2e.Sized(500, 50_000))
			m.do("EVAL", "for i = 1, 2500 do redis.call('SADD', 'large', i) end return 0", 0)
			m.do("SET", "text:session", "hello")
			m.do("ZADD", "text:ranking", 1, "ann")
			m.do("HSET", "mixed", "visits", 7, "owner", "ann")
			m.do("MSET", "deleted", 1, "renamed", 2, "moved", 3, "extended", 5, "ended", 5)
			m.do("SADD", "retyped", "a")
			stopWriters := m.startWriters()

			m.writeAOF()
			e2e.CheckContains(t, m.step(loadBase), "errors: ", "ERR unknown command 'ZADD'",
				`(key "text:session")`, `(key "mixed", field "owner")`)

			m.do("HDEL", "mixed", "owner")
			m.do("DEL", "deleted")
			m.do("RENAME", "renamed", "new name")
			m.do("MOVE", "moved", 3)
			m.do("SUNIONSTORE", "union", "large", "retyped")
			m.do("SET", "retyped", 1)
			// These expiries have passed when Quipu learns of them, but Redis had extended one in time.
			m.do("EVAL", `for _, key in ipairs(KEYS) do redis.call('PEXPIRE', key, 1000); redis.call('INCR', key) end
				return redis.call('EXPIRE', KEYS[1], 3600)`, 2, "extended", "ended")
			e2e.WaitUntil(t, "the expiry", func() bool { return m.source[0].Exists(t.Context(), "ended").Val() == 0 })
			m.step(loadBase) // as after a failure
			stopWriters()

			// The first attempt stops early, between two commands.
			const truncate = `sed -i '500,${/^\*3\r$/Q}' changes.resp && redis-cli`
			m.run("set +e\n" + strings.Replace(m.block(copyChanges), "redis-cli", truncate, 1) + "test -s changes.resp")
			m.step(copyChanges)
			m.compare()
			m.node.ExpectValue("extended", 6)
			m.step(copyChanges)
			m.compare()
		})
	}
}

// TestMovingFromRedisRefusesGaps checks that nothing is sent if the incremental file could miss a changed key.
func TestMovingFromRedisRefusesGaps(t *testing.T) {
	t.Parallel()
	m := newRedisMove(t)
	m.writeAOF()
	m.do("INCR", "hits")
	expectRefusal := func(reason string) {
		t.Helper()
		e2e.CheckContains(t, m.step(copyChanges), reason, "start again")
		m.node.ExpectValue("hits", 0)
	}
	m.do("SWAPDB", 1, 2)
	expectRefusal("SWAPDB")
	m.do("BGREWRITEAOF")
	e2e.WaitUntil(t, "the rewrite", func() bool {
		return strings.Contains(m.source[0].Info(t.Context(), "persistence").Val(), "aof_rewrite_in_progress:0")
	})
	expectRefusal("rewritten")
	m.do("CONFIG", "SET", "appendonly", "no")
	expectRefusal("stopped writing")
}

// The headings of the recipe's steps.
const (
	writeAOF    = "1. Write a plain AOF"
	loadBase    = "2. Load the base file"
	copyChanges = "3. Pause the writers, and copy the changes"
)

// redisMove is a Redis server with default settings, and an empty node.
type redisMove struct {
	t      *testing.T
	node   *e2e.Server
	source map[int]*redis.Client // by database
	base   string                // the path of the base file, once it is written
}

func newRedisMove(t *testing.T) *redisMove {
	m := &redisMove{t: t, node: e2e.NewServer(t), source: make(map[int]*redis.Client)}
	m.node.Start()
	addr := redistest.Start(t)
	for _, db := range []int{0, 3} {
		client := redis.NewClient(&redis.Options{Addr: addr, DB: db, MaxRetries: -1, ReadTimeout: e2e.WaitTimeout})
		t.Cleanup(func() { client.Close() })
		m.source[db] = client
	}
	return m
}

// do runs a command in database 0 of Redis.
func (m *redisMove) do(command ...any) {
	m.t.Helper()
	if err := m.source[0].Do(m.t.Context(), command...).Err(); err != nil {
		m.t.Fatalf("%v: %v", command, err)
	}
}

func (m *redisMove) block(heading string) string {
	return e2e.GuideBlocks(m.t, e2e.MovingGuide, heading)[0]
}

// run runs a script of the guide with this test's addresses.
func (m *redisMove) run(script string) string {
	m.t.Helper()
	addr := m.source[0].Options().Addr
	_, redisPort, _ := net.SplitHostPort(addr)
	_, nodePort, _ := net.SplitHostPort(m.node.RESPAddr)
	adapt := strings.NewReplacer("redis-cli -p 6380", "redis-cli -p "+nodePort, "redis-cli", "redis-cli -p "+redisPort,
		"127.0.0.1:6379", addr, "python3", e2e.RedisPyPython(m.t), "examples/", repo.Path(m.t, "examples")+"/",
		"sleep 1", "sleep 0.05")
	return e2e.RunGuideScript(m.t, adapt.Replace(script), "base="+m.base)
}

func (m *redisMove) writeAOF() {
	path := filepath.Join(m.t.TempDir(), "base")
	m.run(m.block(writeAOF) + `printf %s "$base" >` + path)
	base, err := os.ReadFile(path)
	if err != nil {
		m.t.Fatal(err)
	}
	m.base = string(base)
}

// step runs a step that loads a file, and returns its output and errors. As the guide says, it repeats the step after
// a temporary error.
func (m *redisMove) step(heading string) (out string) {
	e2e.WaitFor(m.t, heading, func() error {
		out = m.run("set +e; touch errors.txt\n" + m.block(heading) + "cat errors.txt")
		if strings.Contains(out, "\nBUSY ") || strings.Contains(out, "\nUNKNOWN ") {
			return fmt.Errorf("%.1000s", out)
		}
		return nil
	})
	return out
}

// startWriters writes to both databases until stop is called. Keys that cannot move have the prefix "text:".
func (m *redisMove) startWriters() (stop func()) {
	ctx, cancel := context.WithCancel(m.t.Context())
	seed := e2e.RandomSeed(m.t)
	var writers sync.WaitGroup
	for db, client := range m.source {
		rng := rand.New(rand.NewPCG(seed, uint64(db)))
		writers.Go(func() {
			for ctx.Err() == nil {
				pipeline := client.Pipeline()
				if rng.IntN(2) == 0 {
					pipeline = client.TxPipeline()
				}
				for range 5 {
					pipeline.Do(m.t.Context(), randomWrite(rng)...)
				}
				// A canceled context could leave a write in flight.
				if cmds, _ := pipeline.Exec(context.Background()); slices.ContainsFunc(cmds, failed) {
					m.t.Errorf("a write failed: %v", cmds)
					return
				}
				time.Sleep(time.Millisecond)
			}
		})
	}
	stop = func() { cancel(); writers.Wait() }
	m.t.Cleanup(stop)
	return stop
}

func failed(cmd redis.Cmder) bool { return cmd.Err() != nil && !errors.Is(cmd.Err(), redis.Nil) }

func randomWrite(rng *rand.Rand) []any {
	key := func(kind string) string { return fmt.Sprint(kind, ":", rng.IntN(40)) }
	anyKey := key([]string{"int", "float", "hash", "set"}[rng.IntN(4)])
	writes := [][]any{
		{"INCR", key("int")},
		{"DECRBY", key("int"), 7},
		{"SET", key("int"), 0, "EX", 3600, "NX"},
		{"INCRBYFLOAT", key("float"), 0.25},
		{"HINCRBY", key("hash"), key("int"), 3},
		{"HINCRBYFLOAT", key("hash"), key("float"), 1.5},
		{"HDEL", key("hash"), key("int")},
		{"SADD", key("set"), key("user"), key("ü")},
		{"SPOP", key("set")},
		{"SMOVE", key("set"), key("set"), key("user")},
		{"EXPIRE", anyKey, 3600},
		{"PEXPIRE", anyKey, 1 + rng.IntN(30)},
		{"PERSIST", anyKey},
		{"LPUSH", key("text:queue"), "job"},
		{"SET", key("text:page"), "<html>\r\n*1\r\n"},
	}
	return writes[rng.IntN(len(writes))]
}

// compare checks that the node has exactly the keys of Redis that can move.
func (m *redisMove) compare() {
	m.t.Helper()
	for db, source := range m.source {
		node := m.node.NewGoRedisClient(m.t, 2, db)
		// A key with a short expiry can disappear between the two listings.
		e2e.WaitFor(m.t, fmt.Sprint("equal keys in database ", db), func() error {
			want, got := describeKeys(m.t, source), describeKeys(m.t, node)
			maps.DeleteFunc(want, func(key, _ string) bool { return strings.HasPrefix(key, "text:") })
			for key, state := range want {
				if got[key] != state {
					return fmt.Errorf("%s: got %.200q, want %.200q", key, got[key], state)
				}
			}
			if len(got) != len(want) || len(want) == 0 {
				return fmt.Errorf("got %d keys, want %d and at least one", len(got), len(want))
			}
			return nil
		})
	}
}

// describeKeys returns the value and expiry of each key.
func describeKeys(t *testing.T, client *redis.Client) map[string]string {
	ctx := t.Context()
	keys, err := client.Keys(ctx, "*").Result()
	if err != nil {
		t.Fatal(err)
	}
	pipeline := client.Pipeline()
	describe := make(map[string]func() string)
	for _, key := range keys {
		// The two reads of other types fail, and have empty values.
		number, hash, set := pipeline.Get(ctx, key), pipeline.HGetAll(ctx, key), pipeline.SMembersMap(ctx, key)
		expiry := pipeline.Do(ctx, "PEXPIRETIME", key)
		describe[key] = func() string { return fmt.Sprintln(number.Val(), expiry.Val(), hash.Val(), set.Val()) }
	}
	pipeline.Exec(ctx)
	states := make(map[string]string)
	for key, f := range describe {
		states[key] = f()
	}
	return states
}
