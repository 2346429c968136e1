package auth

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// Audit logs an administrative action and its result. action names the route or command, and target is
// the path or tenant. The record ignores the log level, so that a quiet log still has every action.
func (c *Caller) Audit(action, target, result string) {
	c.log(slog.LevelInfo, "admin action", action, target, slog.String("result", result))
}

// AuditFrequent is like Audit for an action that a client may repeat many times per second. It limits
// the records of each token. c must be authenticated.
func (c *Caller) AuditFrequent(action, target, result string) {
	if suppressed, ok := c.token.frequentLog.allow(c.guard.now()); ok {
		c.log(slog.LevelInfo, "admin action", action, target,
			slog.String("result", result), slog.Int("suppressed", suppressed))
	}
}

// Denied counts a request that did not meet rule, and logs it unless the log is being flooded. code is the
// result of Check. Each token has its own limits, so that one client cannot hide the attempts of another.
func (c *Caller) Denied(code quipu.Code, rule Rule, action, target string) {
	message, limits, count := "authentication failed", &c.guard.anonymousLog, &c.guard.failures
	if code == quipu.CodeForbidden {
		message, count = "access denied", &c.guard.denials
		if c.token != nil {
			limits = &c.token.denialLog
		}
	}
	count.Add(1)
	limiter := &limits.other
	if rule.IsAdmin() {
		limiter = &limits.admin
	}
	if suppressed, ok := limiter.allow(c.guard.now()); ok {
		c.log(slog.LevelWarn, message, action, target, slog.Int("suppressed", suppressed))
	}
}

// maxTargetBytes limits the client input in a log record.
const maxTargetBytes = 1024

func (c *Caller) log(level slog.Level, message, action, target string, extra ...slog.Attr) {
	name := c.rejected
	if c.token != nil {
		name = c.token.Name
	}
	record := slog.NewRecord(c.guard.now(), level, message, 0)
	record.AddAttrs(
		slog.String("action", action), slog.String("target", Redact(target[:min(len(target), maxTargetBytes)])),
		slog.String("token", name), slog.String("client", c.addr),
	)
	record.AddAttrs(extra...)
	_ = c.guard.logger.Handler().Handle(context.Background(), record) // a failure to log cannot be logged
}

// Stats holds cumulative totals.
type Stats struct {
	Failures uint64 // requests and logins with a missing, unknown or expired token
	Denials  uint64 // requests that were forbidden
}

// Stats returns the current totals.
func (g *Guard) Stats() Stats { return Stats{Failures: g.failures.Load(), Denials: g.denials.Load()} }

const (
	logWindow        = time.Minute
	recordsPerWindow = 20
)

// logLimits limits administrative actions separately, so that a misconfigured application cannot hide them.
type logLimits struct{ admin, other logLimiter }

// logLimiter allows recordsPerWindow log records in each logWindow. The zero value is ready for use.
type logLimiter struct {
	mu                 sync.Mutex
	windowEnd          time.Time
	logged, suppressed int
}

// allow reports whether to log a record and, if so, how many were suppressed since the last one.
func (l *logLimiter) allow(now time.Time) (suppressed int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now.After(l.windowEnd) {
		l.windowEnd, l.logged = now.Add(logWindow), 0
	}
	if l.logged == recordsPerWindow {
		l.suppressed++
		return 0, false
	}
	l.logged++
	suppressed, l.suppressed = l.suppressed, 0
	return suppressed, true
}
