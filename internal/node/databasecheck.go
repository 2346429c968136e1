package node

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/tablestore/table"
)

const databaseCheckPeriod = 10 * time.Second

// databaseCheck inspects a table store's database regularly. A nil *databaseCheck has no findings. It is safe for
// concurrent use.
type databaseCheck struct {
	inspector table.Inspector
	logger    *slog.Logger
	stop      context.CancelFunc
	running   sync.WaitGroup

	mu       sync.Mutex
	findings []table.Finding
}

func startDatabaseCheck(inspector table.Inspector, logger *slog.Logger) *databaseCheck {
	ctx, stop := context.WithCancel(context.Background())
	c := &databaseCheck{inspector: inspector, logger: logger, stop: stop}
	c.running.Go(func() {
		for range background.Every(ctx, databaseCheckPeriod) {
			c.inspect(ctx)
		}
	})
	return c
}

// inspect logs the findings that have begun or ended. It keeps the previous ones while the database is unreachable,
// which the heartbeats report.
func (c *databaseCheck) inspect(ctx context.Context) {
	findings, err := c.inspector.Inspect(ctx)
	if err != nil {
		return
	}
	previous := c.current()
	for _, f := range previous {
		if !slices.Contains(findings, f) {
			c.logger.Info("database problem has ended", "kind", f.Kind, "problem", f.Problem)
		}
	}
	for _, f := range findings {
		if !slices.Contains(previous, f) {
			c.logger.Warn("database has a problem", "kind", f.Kind, "problem", f.Problem, "remedy", f.Remedy)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.findings = findings
}

// current returns the latest findings, which the caller must not modify.
func (c *databaseCheck) current() []table.Finding {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.findings
}

func (c *databaseCheck) collect(emit emitFunc) {
	if c == nil {
		return
	}
	findings := c.current()
	for _, kind := range c.inspector.FindingKinds() {
		found := slices.ContainsFunc(findings, func(f table.Finding) bool { return f.Kind == kind })
		emit("quipu_database_finding", "1 if the last check of the database found this kind of problem.", gauge,
			boolToFloat(found), "kind", kind)
	}
}

func (c *databaseCheck) close() {
	if c != nil {
		c.stop()
		c.running.Wait()
	}
}
