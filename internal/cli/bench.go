package cli

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/url"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/internal/tool/loadgen"
)

type benchCmd struct {
	tenantFlags
	API         string        `help:"Protocol to benchmark." enum:"http,resp" default:"http"`
	RESP        string        `help:"Address for --api resp (default: port 6380 of the first server)." env:"QUIPU_RESP" placeholder:"ADDR"`
	Rate        int           `help:"Adds per second; 0 sends as fast as the server responds." default:"1000"`
	Duration    time.Duration `help:"Duration of the load." default:"10s"`
	Connections int           `help:"Number of concurrent connections." default:"50"`
	Batch       int           `help:"Adds per HTTP batch or Redis pipeline." default:"1"`
	Counters    int           `help:"Number of counters, named bench/0, bench/1 and so on." default:"1000"`
	IDs         bool          `name:"ids" help:"Send a request ID with each add."`
}

func (*benchCmd) Help() string {
	return `With a nonzero --rate, latency is measured from the time at which each request was scheduled, so
it includes queuing during server stalls. Adds with an unknown outcome are retried only over HTTP
with --ids. The Redis protocol uses TLS if the first server does.

The counters are read before and after the run. The exit code is 5 if they grew by less than the
acknowledged adds, or by more than the adds that may have been applied.`
}

func (c *benchCmd) validate() error {
	if c.Duration <= 0 {
		return usageErrorf("--duration is %v, must be positive", c.Duration)
	}
	return errors.Join(
		checkRange("--rate", c.Rate, 0, 100_000_000),
		checkRange("--connections", c.Connections, 1, 10_000),
		checkRange("--batch", c.Batch, 1, client.MaxBatchOps),
		checkRange("--counters", c.Counters, 1, 10_000_000),
	)
}

func (c *benchCmd) config() (loadgen.Config, error) {
	base, err := c.endpoint().clientConfig()
	if err != nil {
		return loadgen.Config{}, err
	}
	cl, err := c.client()
	if err != nil {
		return loadgen.Config{}, err
	}
	first, err := url.Parse(cl.Servers()[0])
	if err != nil {
		return loadgen.Config{}, err
	}
	cfg := loadgen.Config{
		Servers:     c.Server,
		Token:       base.Token,
		TLS:         base.TLS,
		Tenant:      c.Tenant,
		Timeout:     c.Timeout,
		API:         c.API,
		RESPAddr:    cmp.Or(c.RESP, net.JoinHostPort(first.Hostname(), "6380")),
		Rate:        c.Rate,
		Duration:    c.Duration,
		Connections: c.Connections,
		BatchSize:   c.Batch,
		Counters:    c.Counters,
		RequestIDs:  c.IDs,
	}
	if first.Scheme == "https" {
		cfg.RESPTLS = cmp.Or(base.TLS, new(tls.Config))
	}
	return cfg, nil
}

func (c *benchCmd) Run(ctx context.Context) error {
	if err := c.validate(); err != nil {
		return err
	}
	if err := c.checkReady(ctx); err != nil {
		return err
	}

	cfg, err := c.config()
	if err != nil {
		return err
	}
	statusLine := newProgress()
	cfg.OnProgress = func(elapsed time.Duration, adds int64) {
		statusLine.update("%3.0f s  %d adds/s", elapsed.Seconds(), adds)
	}
	report, err := loadgen.Run(ctx, cfg)
	statusLine.clear()
	if err != nil {
		e := c.endpoint()
		if c.API == "resp" && errors.Is(err, client.ErrNoServer) { // checkReady has reached --server
			e.servers, e.serverFlag = []string{cfg.RESPAddr}, "resp"
		}
		return e.explain(err)
	}

	if !c.JSON {
		fmt.Print(report)
	} else if err := printJSON(report); err != nil {
		return err
	}
	if !report.Exact {
		mismatch := fmt.Errorf("count mismatch: %d acknowledged, %d unknown, %d counted (is another client writing bench/*?)",
			report.Acknowledged, report.Unknown, report.Counted)
		return &exitError{exitMismatch, mismatch}
	}
	return nil
}
