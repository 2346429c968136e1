package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
)

// fillForScan creates 100 counters and a set of 100 members. It returns the sorted keys and members.
func fillForScan(t *testing.T, c *redis.Client) (keys, members []string) {
	t.Helper()
	p := c.Pipeline()
	for i := range 100 {
		keys, members = append(keys, fmt.Sprintf("key:%03d", i)), append(members, fmt.Sprintf("member:%03d", i))
		p.Set(t.Context(), keys[i], i, 0)
		p.SAdd(t.Context(), "set", members[i])
	}
	if _, err := p.Exec(t.Context()); err != nil {
		t.Fatal(err)
	}
	return append(keys, "set"), members
}

// scanPage requests one page of a SCAN, or of an SSCAN if set is not empty.
func scanPage(t *testing.T, c *redis.Client, set string, cursor uint64) ([]string, uint64, error) {
	if set == "" {
		return c.Scan(t.Context(), cursor, "", 7).Result()
	}
	return c.SScan(t.Context(), set, cursor, "", 7).Result()
}

// checkScan runs a whole scan and compares the result with want. It requests each page twice, from the
// next two clients in turn.
func checkScan(t *testing.T, clients []*redis.Client, set string, want []string) {
	var got []string
	for i, cursor := 0, uint64(0); i == 0 || cursor != 0; i++ {
		page, next, err := scanPage(t, clients[i%len(clients)], set, cursor)
		retried, _, retryErr := scanPage(t, clients[(i+1)%len(clients)], set, cursor)
		if err != nil || retryErr != nil || !slices.Equal(page, retried) || len(got) > len(want) {
			t.Errorf("scan of %q, page %d: got %v, %v; its retry got %v, %v", set, i, page, err, retried, retryErr)
			return
		}
		got, cursor = append(got, page...), next
	}
	if !slices.Equal(got, want) {
		t.Errorf("scan of %q: got %v, want %v", set, got, want)
	}
}

// checkCursorRejected checks that a scan fails with an error that contains want.
func checkCursorRejected(t *testing.T, c *redis.Client, set string, cursor uint64, want string) {
	t.Helper()
	if page, _, err := scanPage(t, c, set, cursor); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("scan of %q with cursor %d on %v: got %v, %v; want an error with %q", set, cursor, c, page, err, want)
	}
}

// firstCursor starts a scan and returns the cursor of its second page.
func firstCursor(t *testing.T, c *redis.Client, set string) uint64 {
	t.Helper()
	_, cursor, err := scanPage(t, c, set, 0)
	if err != nil || cursor == 0 {
		t.Fatalf("start a scan of %q: got cursor %d, %v", set, cursor, err)
	}
	return cursor
}

// TestScanThroughAnyNode checks that every node of a cluster accepts the cursors of the others, and that
// a cursor is an error in another scan or after its issuer has stopped.
func TestScanThroughAnyNode(t *testing.T) {
	t.Parallel()
	c := &cluster{t: t}
	var clients []*redis.Client
	for range 3 {
		clients = append(clients, c.startNode().newGoRedisClient(t, 2, 0))
	}
	c.waitForVoters(3)
	keys, members := fillForScan(t, clients[0])
	checkScan(t, clients, "", keys)
	checkScan(t, clients, "set", members)

	issuer := c.nodes[2]
	keyCursor, memberCursor := firstCursor(t, clients[2], ""), firstCursor(t, clients[2], "set")
	for i, n := range c.nodes {
		checkCursorRejected(t, clients[i], "set", keyCursor, "invalid cursor")
		checkCursorRejected(t, clients[i], "", memberCursor, "invalid cursor")
		checkCursorRejected(t, clients[i], "other", memberCursor, "invalid cursor")
		checkCursorRejected(t, n.newGoRedisClient(t, 2, 1), "", keyCursor, "invalid cursor")
	}

	issuer.kill()
	c.leader()
	checkCursorRejected(t, clients[0], "", keyCursor, `node "n3", which may have issued it, did not respond`)
	issuer.start()
	clients[2] = issuer.newGoRedisClient(t, 2, 0)
	checkScan(t, clients, "", keys)
	for _, client := range clients {
		checkCursorRejected(t, client, "", keyCursor, "invalid cursor")
	}
}

// TestTableStoreScan checks that the nodes of a table store accept each other's cursors.
func TestTableStoreScan(t *testing.T) {
	var clients []*redis.Client
	for _, n := range tableStores["bigtable"](t).startCluster(t, 2, 2).nodes {
		clients = append(clients, n.newGoRedisClient(t, 2, 0))
	}
	keys, members := fillForScan(t, clients[0])
	checkScan(t, clients, "", keys)
	checkScan(t, clients, "set", members)
}
