//go:build integration

package respapi

import (
	"testing"

	"github.com/quipudb/quipu/internal/testutil/redistest"
)

// TestMatchesRedis checks that Quipu and a real Redis give byte-identical replies to random commands and scripts.
func TestMatchesRedis(t *testing.T) {
	redis := redistest.Start(t)
	commands := 10_000
	if testing.Short() {
		commands = 3000
	}
	forEachIOModel(t, func(t *testing.T, portable bool) {
		quipu, _ := startServer(t, portable, nil)
		for seed := range uint64(4) {
			redistest.Compare(t, quipu, redis, seed, commands)
			redistest.CompareScripts(t, quipu, redis, seed, commands/10)
		}
	})
}
