package metering

import (
	"sync"
	"time"
)

// In each LogInterval, a LogLimiter allows one line per tenant and reason, up to MaxLogLines.
const (
	LogInterval = time.Minute
	MaxLogLines = 100
)

// LogLimiter keeps senders of bad data from flooding the log. The zero value is ready, and safe for concurrent use.
type LogLimiter struct {
	mu     sync.Mutex
	since  time.Time
	logged map[logKey]bool
}

type logKey struct{ tenant, reason string }

// Allow reports whether the caller may log a line now, and counts that line.
func (l *LogLimiter) Allow(now time.Time, tenant, reason string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now.Sub(l.since) >= LogInterval {
		l.since = now
		l.logged = make(map[logKey]bool)
	}
	key := logKey{tenant, reason}
	if l.logged[key] || len(l.logged) == MaxLogLines {
		return false
	}
	l.logged[key] = true
	return true
}
