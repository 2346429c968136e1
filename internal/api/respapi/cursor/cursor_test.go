package cursor

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// testCluster connects tables in memory. A node's address is its name, and a nil table is a hung node.
type testCluster struct {
	tables    map[string]*Table
	hungCalls atomic.Int32
}

func newTestCluster(nodes ...string) *testCluster {
	c := &testCluster{tables: make(map[string]*Table)}
	for _, node := range nodes {
		c.tables[node] = NewTable(node, c)
	}
	return c
}

func (c *testCluster) Addrs() map[string]string {
	addrs := make(map[string]string)
	for node := range c.tables {
		addrs[node] = node
	}
	return addrs
}

func (c *testCluster) Call(ctx context.Context, addr string, request []byte) ([]byte, error) {
	if c.tables[addr] == nil {
		c.hungCalls.Add(1)
		<-ctx.Done()
		return nil, ctx.Err()
	}
	response, ok := c.tables[addr].HandleCall(request)
	if !ok {
		return nil, errors.New("unknown request")
	}
	return response, nil
}

var scan = Scan{Tenant: "tenant", Set: "set"}

// checkResolve checks the position of a cursor. An empty want means that the cursor must be unknown.
func checkResolve(t *testing.T, table *Table, scan Scan, cursor uint64, want string) {
	t.Helper()
	got, err := table.Resolve(t.Context(), scan, cursor)
	if got != want || errors.Is(err, errUnknown) != (want == "") {
		t.Fatalf("node %s, %+v, cursor %d: got %q, %v; want %q", table.node, scan, cursor, got, err, want)
	}
}

// TestAnyNode checks that a cursor resolves on every node, and only for its own scan. There are more
// nodes than tags, so some nodes share a tag.
func TestAnyNode(t *testing.T) {
	var nodes []string
	for i := range numTags + 1 {
		nodes = append(nodes, fmt.Sprint("n", i))
	}
	c := newTestCluster(nodes...)
	for node, issuer := range c.tables {
		cursor := issuer.Issue(scan, node)
		if cursor == 0 || cursor >= 1<<53 {
			t.Errorf("got cursor %d, want a nonzero integer that is exact as a float64", cursor)
		}
		for _, table := range c.tables {
			checkResolve(t, table, scan, cursor, node)
			checkResolve(t, table, scan, cursor+numTags, "")
			for _, other := range []Scan{
				{"other", "set"}, {"tenant", "other"}, {"tenant", ""}, {"set", "tenant"}, {"tenantset", ""},
			} {
				checkResolve(t, table, other, cursor, "")
			}
		}
	}
}

// TestRestart checks that a restarted node does not reissue the cursors of its previous run.
func TestRestart(t *testing.T) {
	before, after := NewTable("n1", nil), NewTable("n1", nil)
	for range 100 {
		after.Issue(scan, "after")
		checkResolve(t, after, scan, before.Issue(scan, "before"), "")
	}
}

// TestEviction checks that a table is bounded, and which cursors it keeps.
func TestEviction(t *testing.T) {
	table := NewTable("n1", nil)
	slow := table.Issue(scan, "slow")
	var fast []uint64
	for i := range 3 * retained {
		fast = append(fast, table.Issue(scan, fmt.Sprint(i)))
		checkResolve(t, table, scan, fast[i], fmt.Sprint(i))
		oldest := max(0, i+1-retained)
		checkResolve(t, table, scan, fast[oldest], fmt.Sprint(oldest))
	}
	checkResolve(t, table, scan, fast[0], "")
	checkResolve(t, table, scan, slow, "slow")

	quiet := Scan{Tenant: "quiet"}
	quietCursor := table.Issue(quiet, "quiet")
	var abandoned []uint64
	for range 3 * retained {
		abandoned = append(abandoned, table.Issue(scan, "abandoned"))
	}
	for _, p := range []positions{table.unused, table.used} {
		if n := len(p); n > 2*retained {
			t.Errorf("got %d entries, want at most %d", n, 2*retained)
		}
	}
	checkResolve(t, table, scan, abandoned[0], "")
	checkResolve(t, table, scan, abandoned[2*retained], "abandoned")
	checkResolve(t, table, quiet, quietCursor, "quiet")
}

// TestHungIssuer checks that calls to a hung node are limited, end at the deadline, and do not delay the
// cursors of other nodes, even of a node with the same tag.
func TestHungIssuer(t *testing.T) {
	sameTag := "n4"
	for i := 5; tagOf(sameTag) != tagOf("n2"); i++ {
		sameTag = fmt.Sprint("n", i)
	}
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster("n1", "n2", "n3", sameTag)
		lost := c.tables["n2"].Issue(scan, "lost")
		c.tables["n2"] = nil
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var calls sync.WaitGroup
		defer calls.Wait()
		for range 3 * maxCallsPerNode {
			calls.Go(func() {
				if got, err := c.tables["n1"].Resolve(ctx, scan, lost); err == nil || !strings.Contains(err.Error(), `node "n2"`) {
					t.Errorf("got %q, %v; want an error that names n2", got, err)
				}
			})
		}
		synctest.Wait()
		for _, node := range []string{"n3", sameTag} {
			for range 20 { // nodes are asked in random order
				if got, err := c.tables["n1"].Resolve(ctx, scan, c.tables[node].Issue(scan, node)); got != node {
					t.Fatalf("cursor of %s: got %q, %v; want its position", node, got, err)
				}
			}
		}
		if n := c.hungCalls.Load(); n != maxCallsPerNode || ctx.Err() != nil {
			t.Errorf("got %d calls and context error %v, want %d calls before the deadline", n, ctx.Err(), maxCallsPerNode)
		}
	})
}

// TestOtherCalls checks that HandleCall leaves other and malformed requests to the caller.
func TestOtherCalls(t *testing.T) {
	for _, request := range []string{"", `{"do":"who"}`, callPrefix, callPrefix + strings.Repeat("x", 17)} {
		if response, ok := NewTable("n1", nil).HandleCall([]byte(request)); ok {
			t.Errorf("request %q: got response %q, want none", request, response)
		}
	}
}
