//go:build integration

package respapi

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/redistest"
)

// TestIntrospectionMatchesRedis checks that every section and field also exists in Redis, in the same order and with a
// value of the same form.
func TestIntrospectionMatchesRedis(t *testing.T) {
	quipuAddr, _ := startServer(t, false /* portable */, nil)
	quipuConn, redisConn := dial(t, quipuAddr), dial(t, redistest.Start(t))
	// The form of a size depends on its value, and a Redis that has just started reports an RSS of "0B".
	number, size := regexp.MustCompile(`-?\d+`), regexp.MustCompile(`(NB|N\.N[KMG])\b`)
	shapes := func(reply string) []string {
		return strings.Fields(size.ReplaceAllString(number.ReplaceAllString(reply, "N"), "SIZE"))
	}
	ownField := regexp.MustCompile(`^(quipu_\w+:|os:|tenant=)`)
	for _, command := range []string{
		"SELECT 2\r\nINCR a", "INFO", "INFO all", "INFO keyspace memory", "INFO nothing", "CLIENT INFO", "CLIENT LIST",
		"CONFIG GET databases", "CONFIG GET maxclients", "LATENCY LATEST", "SLOWLOG LEN",
		"HELLO 3", "INFO cpu", "CLIENT INFO",
	} {
		got, want := shapes(roundTrip(t, quipuConn, command)), shapes(roundTrip(t, redisConn, command))
		rest := want
		for _, word := range slices.DeleteFunc(got, ownField.MatchString) {
			i := slices.Index(rest, word)
			if i < 0 {
				t.Fatalf("%q: got %q, which is out of order or missing in the reply of Redis: %q", command, word, want)
			}
			rest = rest[i+1:]
		}
	}
}
