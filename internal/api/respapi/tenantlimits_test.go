package respapi

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

func dialLimited(t *testing.T, portable bool, limits *limit.Tenants) net.Conn {
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{Evaluator: newTestEvaluator()}), Limits: limits})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	addr, _ := startServer(t, portable, func(c *Config) { c.Backend, c.Limits = p, limits })
	return dial(t, addr)
}

func TestRateLimit(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		limits := new(limit.Tenants)
		c := dialLimited(t, portable, limits)
		roundTrip(t, c, "SET c 5\r\nWATCH c")
		limits.Set(limit.PerTenant{quipu.DefaultTenant: 1}, nil)
		debt := make([]store.Op, 10_000) // outlasts the test
		for i := range debt {
			debt[i].Tenant = quipu.DefaultTenant
		}
		limits.Admit(debt)
		for _, command := range []string{
			"MULTI\r\nINCR c\r\nEXEC", "MULTI\r\nINCR c\r\nEXEC", "INCR c", "GET c", "MGET c d", "SET c 1 NX", "MSET c 1 d 1",
			"MSETNX d 1", "DEL c", "TTL c", "TYPE c", "EXISTS c", "SADD s a", "SMISMEMBER s a", "INCREX c", "FLUSHDB",
			"EVAL return 0", "QUIPU.ONCE k REPLAYED INCR c", "SCAN 0", "KEYS *", "SMEMBERS s", "DBSIZE", "WATCH c",
			"INCRBYFLOAT c 1", "STRLEN c", "RENAME c d", "RENAMENX c d", "HSETNX h f 1",
			"HINCRBY h f 1", "HGET h f", "HGETALL h",
		} {
			got := roundTrip(t, c, command)
			if !strings.Contains(got, `-RATELIMIT tenant "default" has exceeded its limit of 1 `) {
				t.Errorf("%q: got %q, want RATELIMIT", command, got)
			}
		}
		if got, want := roundTrip(t, c, "PING\r\nSELECT other\r\nINCR c\r\nSELECT 0"), "+PONG +OK :1 +OK "; got != want {
			t.Errorf("another tenant: got %q, want %q", got, want)
		}
		limits.Set(nil, nil)
		if got, want := roundTrip(t, c, "GET c\r\nDBSIZE"), "$1 5 :1 "; got != want {
			t.Errorf("without the limit: got %q, want %q", got, want)
		}
	})
}

func TestNameLimit(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		limits := new(limit.Tenants)
		limits.Set(nil, limit.PerTenant{limit.AnyTenant: 2})
		c := dialLimited(t, portable, limits)
		full := fmt.Sprintf("-NAMELIMIT %s ", limits.TooManyNames("t"))
		for _, row := range [][2]string{
			{"SELECT t\r\nINCR a", "+OK :1 "},
			{
				"MSET a 7 b 7 c 7\r\nMSETNX b 7 c 7\r\nQUIPU.ONCE k MSET a 7 b 7 c 7\r\nGET a\r\nDBSIZE",
				full + full + full + "$1 1 :1 ",
			},
			{"MULTI\r\nMSET b 7 c 7\r\nINCR b\r\nEXEC", "+OK +QUEUED +QUEUED *2 " + full + ":1 "},
			{"INCR c\r\nINCR c\r\nSET c 1\r\nSETNX c 1\r\nGETSET c 1\r\nINCREX c\r\nSADD c x y", strings.Repeat(full, 7)},
			{
				"INCRBYFLOAT c 0.5\r\nHSET c f 1 g 1\r\nHSETNX c f 1\r\nHINCRBY c f 1\r\nHINCRBYFLOAT c f 1",
				strings.Repeat(full, 5),
			},
			{"RENAME b c\r\nRENAMENX c b", "+OK :1 "},
			{"INCR c\r\nDEL b\r\nINCR c\r\nINCR a", full + ":1 :1 :2 "},
			{"WATCH a\r\nMULTI\r\nINCR d\r\nINCR a\r\nEXEC", "+OK +OK +QUEUED +QUEUED *2 " + full + ":3 "},
			{
				"WATCH a\r\nMULTI\r\nMSET a 1 d 1\r\nEXEC",
				"+OK +OK +QUEUED *1 -UNKNOWN the command was only partly applied: " + full[1:],
			},
		} {
			if got := roundTrip(t, c, row[0]); got != row[1] {
				t.Errorf("%q:\n got %q\nwant %q", row[0], got, row[1])
			}
		}
	})
}
