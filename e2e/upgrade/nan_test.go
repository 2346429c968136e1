//go:build integration

package upgrade

import (
	"maps"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/quipudb/quipu/e2e"
)

// TestTenantNaN follows the upgrade guide to move the counts that ioredis has sent to the wrong tenant of 0.3.0.
func TestTenantNaN(t *testing.T) {
	const counters = 250 // more than one batch
	n := startServer(t, previousBuild(t, "0.3.0"))
	send := func(commands ...[]any) []redis.Cmder {
		t.Helper()
		client := redis.NewClient(&redis.Options{Addr: n.RESPAddr, ReadTimeout: e2e.WaitTimeout})
		defer client.Close()
		pipeline := client.Pipeline()
		for _, command := range commands {
			pipeline.Do(t.Context(), command...)
		}
		replies, err := pipeline.Exec(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return replies
	}
	const odd = "a \"b\"\\ é"
	writes := [][]any{
		{"SELECT", "NaN"}, {"INCRBY", odd, int64(1<<62 + 1)}, {"INCRBYFLOAT", "cost", "0.1"},
		{"HINCRBY", "views", "a", 2}, {"HINCRBY", "views", "b", 2}, {"SADD", "seen", "x", "y"},
		{"SET", "kept", 1, "EX", 3600}, {"SET", "window", 1, "EX", 3600},
		{"SELECT", 1}, {"INCRBY", odd, 5}, {"SADD", "seen", "x", "z"}, {"SET", "kept", 500}, {"SELECT", "NaN"},
	}
	for i := range counters {
		writes = append(writes, []any{"INCR", f("n%d", i)})
	}
	send(writes...)
	n.Stop()
	n.Binary = e2e.Binary
	n.Start()

	blocks := e2e.GuideBlocks(t, "docs/operate/upgrades.md", "The tenant NaN")
	move := strings.ReplaceAll(blocks[1], "127.0.0.1:8080", n.HTTPAddr)
	recipe := blocks[0] + move + move + "quipu tenant delete NaN --yes\n"
	const refill = "quipu add again 5 --tenant NaN\n" // two exports with the same lines must both count
	e2e.RunGuideScript(t, recipe+refill+recipe+refill+recipe, "QUIPU_SERVER="+n.HTTPAddr)

	want := map[string]string{
		"GET " + odd: f("%d", 1<<62+6), "GET cost": "0.1", "GET n249": "1", "SCARD seen": "3", "HLEN views": "2",
		"HVALS views": "[2 2]", "GET kept": "500", "TTL kept": "-1", "EXISTS window": "0", "GET again": "10",
	}
	got := make(map[string]string)
	for read := range want {
		command, name, _ := strings.Cut(read, " ")
		got[read] = f("%v", send([]any{"SELECT", 1}, []any{command, name})[1].(*redis.Cmd).Val())
	}
	if !maps.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if size := send([]any{"SELECT", 1}, []any{"DBSIZE"})[1].(*redis.Cmd).Val(); size != int64(counters+6) {
		t.Errorf("got %v names, want %d", size, counters+6)
	}
}
