package respapi

import (
	"context"
	"slices"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

const rateLimitPrefix, nameLimitPrefix = "RATELIMIT ", "NAMELIMIT "

// rejectIfRateLimited charges the burst's operations to their tenants' rate limits. If a limit is exceeded,
// it renders the burst with every operation rejected, and returns true.
func (s *session) rejectIfRateLimited() bool {
	if s.repeated {
		return false
	}
	err := s.server.cfg.Limits.Admit(s.sub.Ops)
	if err == nil {
		return false
	}
	s.rateLimitText = rateLimitPrefix + err.Error()
	s.sub.Results = slices.Grow(s.sub.Results[:0], len(s.sub.Ops))[:len(s.sub.Ops)]
	store.FailAll(s.sub.Results, quipu.ErrRateLimited)
	s.render(s.sub.Results)
	return true
}

// runWithinRateLimit runs a barrier command. A command that reads the selected tenant counts as one
// operation.
func (s *session) runWithinRateLimit(ctx context.Context, barrier *command, args [][]byte) (errText string) {
	if barrier.flags&cmdRead != 0 || barrier.keys.first > 0 {
		if err := s.server.cfg.Limits.Admit([]quipu.Op{{Tenant: s.tenant}}); err != nil {
			return rateLimitPrefix + err.Error()
		}
	}
	return barrier.run(ctx, s, args)
}

// failureText returns the error reply for an operation of r that failed with code c.
func (s *session) failureText(c quipu.Code, r *reply) string {
	switch c {
	case quipu.CodeRateLimited:
		return s.rateLimitText
	case quipu.CodeTooManyNames:
		return nameLimitPrefix + s.server.cfg.Limits.TooManyNames(s.sub.Ops[r.first].Tenant)
	}
	return codeText(c)
}
