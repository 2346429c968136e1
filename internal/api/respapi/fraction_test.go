package respapi

import (
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/respapi/resp"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
)

// expectRepliesAfter applies ops to a new server without using RESP, and then checks the replies to a script whose
// commands are separated by semicolons. It returns the server's pool.
func expectRepliesAfter(t *testing.T, ops []store.Op, script, want string) *pool.Pool {
	t.Helper()
	var p *pool.Pool
	addr, _ := startServer(t, false /* portable */, func(cfg *Config) { p = cfg.Backend.(*pool.Pool) })
	results := make([]store.Result, len(ops))
	p.Do(t.Context(), ops, nil, results)
	for i := range results {
		if err := results[i].Err(); err != nil {
			t.Fatal(err)
		}
	}
	if got := roundTrip(t, dial(t, addr), strings.ReplaceAll(script, ";", "\r\n")); got != want+" " {
		t.Errorf("%s:\n got %s\nwant %s", script, got, want)
	}
	return p
}

// TestFractions checks that no command truncates a counter that has a fraction.
func TestFractions(t *testing.T) {
	id, _ := store.ParseRequestID("k")
	ops := []store.Op{
		{Kind: store.OpSet, Tenant: quipu.DefaultTenant, Name: "a", Value: quipu.NewDecimal(-2, quipu.FractionScale/4*3)},
		{Kind: store.OpAdd, Tenant: quipu.DefaultTenant, Name: "a", Value: quipu.Int(1), Options: &store.Options{ID: id}},
	}
	const value, rejected = "$5 -0.25", "-" + errNotInteger
	for script, want := range map[string]string{
		"GET a;MGET a;GETEX a;GETEX a EX 100;GETDEL a": value + " *1 " + strings.Repeat(value+" ", 3) + value,
		"GETSET a 1;INCR a":                            value + " :2",
		"SET a 1 NX GET;SET a 1 GET;GET a":             value + " " + value + " $1 1",
		"INCR a;INCR a;DECR a;INCRBY a 2;DECRBY a 2":   strings.Repeat(rejected+" ", 4) + rejected,
		"INCREX a;INCREX a UBOUND -5 SATURATE;GET a":   rejected + " " + rejected + " " + value,
		"MULTI;INCR a;INCR b;GET a;EXEC":               "+OK +QUEUED +QUEUED +QUEUED *3 " + rejected + " :1 " + value,
		"QUIPU.ONCE j INCR a;QUIPU.ONCE k INCR a":      rejected + " " + value,
		"QUIPU.ONCE k INCREX a;DEL a;INCR a":           "*2 " + value + " :1 :1 :1",
	} {
		expectRepliesAfter(t, ops, script, want)
	}
}

func TestIntegerRepliesDoNotAllocate(t *testing.T) {
	w := new(resp.Writer)
	w.Reset(make([]byte, 0, 64))
	if n := testing.AllocsPerRun(10, func() {
		w.Truncate(0)
		w.BulkDecimal(quipu.Int(1 << 62))
		writeSum(w, quipu.Int(1<<62))
	}); n != 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
}
