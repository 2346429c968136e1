// Package once makes exactly-once writes to Quipu with go-redis. Copy this file into your project.
//
// Every attempt carries the same request ID, so the client's own retries are safe too. The functions retry
// for a minute, or until the context is done. If they return an error, the write was applied at most once.
package once

import (
	"context"
	"errors"
	"regexp"
	"time"
	"uuid"

	"github.com/redis/go-redis/v9"
)

const retryTimeout = time.Minute

var retryable = regexp.MustCompile(`^(UNKNOWN|TRYAGAIN|BUSY|LOADING|RATELIMIT) `)

// Do runs a write command exactly once, for example Do(ctx, client, "INCRBY", "orders", 2).
func Do(ctx context.Context, client *redis.Client, command ...any) *redis.Cmd {
	return send(ctx, client, newID(), command)
}

// Eval runs a Lua script exactly once.
func Eval(ctx context.Context, client *redis.Client, script string, keys []string, args ...any) *redis.Cmd {
	requestID := newID()
	command := []any{"EVALSHA", redis.NewScript(script).Hash(), len(keys)}
	for _, key := range keys {
		command = append(command, key)
	}
	command = append(command, args...)
	cmd := send(ctx, client, requestID, command)
	if redis.HasErrorPrefix(cmd.Err(), "NOSCRIPT") {
		// Keep the request ID, because an earlier attempt may still be applied.
		command[0], command[1] = "EVAL", script
		cmd = send(ctx, client, requestID, command)
	}
	return cmd
}

// newID returns a UUIDv7. Quipu stores it for a day, and any other ID for weeks.
func newID() string { return uuid.NewV7().String() }

func send(ctx context.Context, client *redis.Client, requestID string, command []any) *redis.Cmd {
	ctx, cancel := context.WithTimeout(ctx, retryTimeout)
	defer cancel()
	for delay := 10 * time.Millisecond; ; delay = min(2*delay, time.Second) {
		cmd := client.Do(ctx, append([]any{"QUIPU.ONCE", requestID}, command...)...)
		var reply redis.Error
		if err := cmd.Err(); err == nil || errors.As(err, &reply) && !retryable.MatchString(reply.Error()) {
			return cmd
		}
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return cmd
		}
	}
}
