package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/quipudb/quipu/internal/node"
	"github.com/quipudb/quipu/internal/store/raftstore"
	"github.com/quipudb/quipu/internal/supervisor"
)

type serveCmd struct {
	Data           string        `help:"Data folder." env:"QUIPU_DATA" default:"./data" placeholder:"DIR"`
	Node           string        `help:"Name of this node (default: the host's name)." env:"QUIPU_NODE" placeholder:"NAME"`
	HTTP           string        `name:"http" help:"Address of HTTP." env:"QUIPU_HTTP" default:"127.0.0.1:8080" placeholder:"ADDR"`
	RESP           string        `name:"resp" help:"Address of the Redis protocol." env:"QUIPU_RESP" default:"127.0.0.1:6380" placeholder:"ADDR"`
	Flush          string        `help:"Serve FLUSHDB and FLUSHALL: on or off." env:"QUIPU_FLUSH" enum:"on,off" default:"on"`
	Window         time.Duration `help:"How long request ids are remembered; without it what the cluster has, 24h in a new one." env:"QUIPU_WINDOW"`
	SkewAllowance  time.Duration `help:"How far ahead of the node's time a request id may be; without it what the cluster has, 2h in a new one." env:"QUIPU_SKEW_ALLOWANCE"`
	Deadline       time.Duration `help:"How long a caller waits for an answer." env:"QUIPU_DEADLINE" default:"5s"`
	ShutdownDelay  time.Duration `help:"How long the node still serves after SIGTERM while it says that it is not ready, so that balancers leave it out first." env:"QUIPU_SHUTDOWN_DELAY" default:"0s"`
	Cache          int64         `help:"Memory for hot counters, in bytes." env:"QUIPU_CACHE" default:"536870912"`
	Segment        int64         `help:"Size of a log segment, in bytes." env:"QUIPU_SEGMENT" default:"67108864"`
	FreeSpaceFloor int64         `help:"Free disk space below which writes are refused, in bytes." env:"QUIPU_FREE_SPACE_FLOOR" default:"268435456"`
	PortableRESP   bool          `name:"portable-resp" help:"Serve the Redis protocol with a goroutine a connection instead of an event loop." env:"QUIPU_PORTABLE_RESP"`
	LogLevel       string        `help:"What is logged: debug, info, warn or error." env:"QUIPU_LOG_LEVEL" enum:"debug,info,warn,error" default:"info"`

	databaseFlags `embed:""`
	clusterFlags  `embed:"" group:"Cluster"`
	detectFlags   `embed:"" group:"Failure detection"`
}

// drainTime bounds an orderly stop.
const drainTime = 30 * time.Second

// Run serves until SIGINT or SIGTERM, then drains. A second signal ends the
// process at once, which is equally safe.
func (c *serveCmd) Run(ctx context.Context) error {
	supervisor.EndWithDebugger()
	overlapWaits()
	var level slog.Level
	if err := level.UnmarshalText([]byte(c.LogLevel)); err != nil {
		return err
	}
	logger := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: level}))
	var err error
	if c.Node, err = nodeName(c.Node); err != nil {
		return err
	}
	cluster, err := c.clusterFlags.config()
	if err != nil {
		return err
	}
	detect, err := c.detectFlags.config()
	if err != nil {
		return err
	}
	db, err := c.databaseFlags.database(logger)
	if err != nil {
		return &exitError{exitUsage, err}
	}
	clockOffset, err := testOffset()
	if err != nil {
		return err
	}
	cfg := node.Config{
		DataDir: c.Data, NodeName: c.Node, HTTPAddr: c.HTTP, RESPAddr: c.RESP, Flush: c.Flush == "on", PortableRESP: c.PortableRESP,
		Window: c.Window, SkewAllowance: c.SkewAllowance, Deadline: c.Deadline,
		CacheBytes: c.Cache, SegmentBytes: c.Segment, FreeSpaceFloorBytes: c.FreeSpaceFloor,
		Cluster: cluster, Detection: detect, HealthInterval: c.HealthInterval, DeadAfter: c.DeadAfter,
		ClockOffset: clockOffset, Logger: logger, Version: buildVersion(),
	}
	if db != nil {
		cfg.Database = &db.Database
		defer runtime.KeepAlive(ballast())
	}
	for {
		err := c.serve(ctx, cfg)
		rejoin := (*raftstore.RejoinError)(nil)
		if !errors.As(err, &rejoin) {
			return err
		}
		// The cluster went on without this node: what it had is there.
		logger.Warn("joining the cluster again", "reason", rejoin)
		if err := node.Rejoin(cfg); err != nil {
			return err
		}
	}
}

// overlapWaits lets a node with one processor go on while a thread of it waits for the
// disk. Go's scheduler takes back what such a thread holds only after up to 10 ms: three
// nodes on one processor answered one client in 2 ms instead of 0.4.
func overlapWaits() {
	if runtime.GOMAXPROCS(0) == 1 && os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(2)
	}
}

// ballast is memory that nobody touches, so that it takes none: while it is held, the garbage
// collector takes its turn each time that 64 MiB more were allocated, at least. The drivers of
// databases allocate much and keep little: the collector took an eighth of a node's processor
// time.
func ballast() []byte { return make([]byte, 64<<20) }

// testOffset is by how much the node's clock is wrong. A machine's clock can't be
// set wrong for one process: tests of clocks that differ give
// QUIPU_TEST_CLOCK_OFFSET, as 90s or -3h. It is for tests only, and no flag.
func testOffset() (time.Duration, error) {
	text := os.Getenv("QUIPU_TEST_CLOCK_OFFSET")
	if text == "" {
		return 0, nil
	}
	offset, err := time.ParseDuration(text)
	if err != nil {
		return 0, fmt.Errorf("QUIPU_TEST_CLOCK_OFFSET: %w", err)
	}
	return offset, nil
}

// serve runs the node once.
func (c *serveCmd) serve(ctx context.Context, cfg node.Config) error {
	n, err := node.New(ctx, cfg)
	if err != nil {
		if ctx.Err() != nil {
			return nil // stopped while it waited
		}
		return explainListen(explainFailure(err))
	}
	if err := n.Start(ctx); err != nil {
		return err
	}
	c.greet(n)
	failure := c.untilStopped(ctx, n, cfg.Logger)
	if failure != nil && !errors.Is(failure, raftstore.ErrRemoved) {
		return explainFailure(failure) // nothing more is written; a restart recovers
	}
	drain := drainTime
	if failure != nil {
		drain = time.Second // who has asked for the removal may wait for the answer here
	}
	stop, cancel := context.WithTimeout(context.Background(), drain)
	defer cancel()
	if err := n.Stop(stop); failure == nil {
		return err
	}
	return explainFailure(failure)
}

// untilStopped waits for a failure, or for the signal to stop and the time in which
// balancers leave the node out.
func (c *serveCmd) untilStopped(ctx context.Context, n *node.Node, logger *slog.Logger) error {
	systemd := newNotifier()
	systemd.say("READY=1")
	go systemd.watch(ctx, n.HTTPAddr())
	select {
	case err := <-n.Failed():
		return err
	case <-ctx.Done():
	}
	systemd.say("STOPPING=1")
	if c.ShutdownDelay > 0 {
		n.Retire()
		logger.Info("not ready any more: stopping follows", "after", c.ShutdownDelay)
		select {
		case err := <-n.Failed():
			return err
		case <-time.After(c.ShutdownDelay):
		}
	}
	logger.Info("stopping: what was accepted is answered first")
	return nil
}

func (c *serveCmd) greet(n *node.Node) {
	host, port, _ := net.SplitHostPort(n.RESPAddr())
	where, durable := n.Keeps()
	fmt.Printf(`quipu %s, node %s
  HTTP           http://%s
  Redis protocol %s
  counters in    %s (%s)
try
  curl -X POST http://%s/v1/tenants/default/counters/hits/add -d '{"delta":5}'
  redis-cli -h %s -p %s incr hits
`, buildVersion(), n.Name(), n.HTTPAddr(), n.RESPAddr(), where, durable, n.HTTPAddr(), host, port)
}

// nodeName is what was given, or the host's name.
func nodeName(given string) (string, error) {
	if given != "" {
		return given, nil
	}
	host, err := os.Hostname()
	if err != nil {
		return "", fmt.Errorf("the host has no name; give one with --node: %w", err)
	}
	return host, nil
}

// explainListen says whose an address in use is, and what to do.
func explainListen(err error) error {
	if !errors.Is(err, syscall.EADDRINUSE) {
		return err
	}
	what := "--http or QUIPU_HTTP"
	switch text := err.Error(); {
	case strings.Contains(text, "RESP"):
		what = "--resp or QUIPU_RESP"
	case strings.Contains(text, "other nodes"):
		what = "--peer or QUIPU_PEER"
	}
	whose := "another process"
	if op := (*net.OpError)(nil); errors.As(err, &op) && op.Addr != nil {
		whose = holder(op.Addr.String())
	}
	return fmt.Errorf("%w: %s listens there; choose another address with %s", err, whose, what)
}
