package tablestore

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/quipudb/quipu/internal/background"
)

const (
	// sweepEvery is the time between two pages of a sweep, sweepRest that between the end
	// of one and the next, about.
	sweepEvery = 2 * time.Second
	sweepRest  = 2 * time.Hour
)

// untilSweep is a random part of the rest, so that nodes take turns.
func untilSweep() time.Duration { return rand.N(sweepRest) }

// sweep takes away what is long gone, a page a step: counters of strict tenants and
// sets that were deleted, and their request ids. Every node does so, at its own pace.
func sweep(s *Store, what string, page func(ctx context.Context, cursor string) (next string, err error)) background.Step {
	cursor := ""
	return func() time.Duration {
		ctx, cancel := context.WithTimeout(context.Background(), s.cfg.Deadline)
		defer cancel()
		next, err := page(ctx, cursor)
		if err != nil {
			s.cfg.Logger.Debug("a sweep goes on later", "what", what, "error", err)
			return sweepEvery
		}
		if cursor = next; cursor == "" {
			return sweepRest/2 + untilSweep()
		}
		return sweepEvery
	}
}
