package pool

import (
	"context"
	"time"
)

type deadlineKey struct{}

// WithDeadline returns a context that gives calls of Do a deadline. Unlike [context.WithDeadline],
// it needs no timer, because the pool expires its own submissions. Anything else that can block,
// such as a read, needs [WithTimer].
func WithDeadline(ctx context.Context, deadline time.Time) context.Context {
	return context.WithValue(ctx, deadlineKey{}, deadline)
}

// WithTimer returns a context that is done at the time given to [WithDeadline], if there is one.
func WithTimer(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline := deadlineOf(ctx); !deadline.IsZero() {
		return context.WithDeadline(ctx, deadline)
	}
	return context.WithCancel(ctx)
}

// deadlineOf returns the deadline for a call of Do, or the zero time. If ctx has both kinds of
// deadline and its own is earlier, that one cancels the call.
func deadlineOf(ctx context.Context) time.Time {
	if deadline, ok := ctx.Value(deadlineKey{}).(time.Time); ok {
		return deadline
	}
	deadline, _ := ctx.Deadline()
	return deadline
}
