package cassandrastore

import (
	"context"
	"log/slog"
	"sync"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"
)

// driverLog passes on what the driver logs, one level lower: an error of a connection
// is ours only if a call fails, and then the caller is told. Of each message it passes on one in ten
// seconds: while servers are away there are several a second.
type driverLog struct {
	to *slog.Logger

	mu   sync.Mutex
	last map[string]time.Time // when it was passed on, by the message: the driver has some dozens
}

func newDriverLog(to *slog.Logger) *driverLog {
	return &driverLog{to: to, last: make(map[string]time.Time)}
}

func (l *driverLog) Error(msg string, fields ...gocql.LogField)   { l.log(slog.LevelWarn, msg, fields) }
func (l *driverLog) Warning(msg string, fields ...gocql.LogField) { l.log(slog.LevelInfo, msg, fields) }
func (l *driverLog) Info(msg string, fields ...gocql.LogField)    { l.log(slog.LevelDebug, msg, fields) }
func (l *driverLog) Debug(msg string, fields ...gocql.LogField) {
	l.log(slog.LevelDebug-4, msg, fields)
}

func (l *driverLog) log(level slog.Level, msg string, fields []gocql.LogField) {
	if !l.to.Enabled(context.Background(), level) || !l.due(msg) {
		return
	}
	attrs := []slog.Attr{slog.String("from", "cassandra")}
	for _, f := range fields {
		attrs = append(attrs, slog.Any(f.Name, f.Value))
	}
	l.to.LogAttrs(context.Background(), level, msg, attrs...)
}

func (l *driverLog) due(msg string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.last[msg]) < 10*time.Second {
		return false
	}
	l.last[msg] = time.Now()
	return true
}
