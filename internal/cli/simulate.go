package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/quipudb/quipu/internal/tool/chaos"
)

type simulateCmd struct {
	Seconds     int    `help:"Duration of the load, in seconds." default:"60"`
	Rate        int    `help:"Writes per second." default:"500"`
	DropPercent int    `help:"Percentage of responses to drop, from 0 to 50." default:"10"`
	LB          string `help:"Load balancer; auto uses one if it is installed." enum:"auto,haproxy,nginx,none" default:"auto"`
}

func (*simulateCmd) Help() string {
	return `Starts three nodes and a load balancer on free ports, and sends them writes with request IDs. A
proxy drops some of the responses, which forces the clients to retry. Meanwhile, one node at a time
is killed, frozen, partitioned or shut down.

At the end, every counter and item on every node is compared with the acknowledged writes. The exit
code is 5 if any of them is wrong, and otherwise 1 if most writes failed. The output is a live view
on a terminal, and plain text otherwise.`
}

func (c *simulateCmd) Run(ctx context.Context) error {
	if c.Seconds < 1 {
		return usageErrorf("--seconds is %d, must be at least 1", c.Seconds)
	}
	err := errors.Join(checkRange("--rate", c.Rate, 1, 10_000), checkRange("--drop-percent", c.DropPercent, 0, 50))
	if err != nil {
		return err
	}

	unsetQuipuEnv()
	binary, err := os.Executable()
	if err != nil {
		return err
	}
	cfg := chaos.Config{
		Binary:      binary,
		Duration:    time.Duration(c.Seconds) * time.Second,
		Rate:        c.Rate,
		DropPercent: c.DropPercent,
	}
	if c.LB != "auto" {
		cfg.Balancer = c.LB
	}

	// Clean up even if the terminal or the output pipe is closed. With a SIGPIPE handler, a write to
	// a closed pipe returns an error instead of terminating the process.
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGHUP)
	defer stop()
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)

	report, err := chaos.Run(ctx, cfg, os.Stdin, os.Stdout)
	if report != nil {
		fmt.Print(report)
		if len(report.Mismatches) > 0 {
			return &exitError{exitMismatch, errors.Join(errors.New("counts do not match the acknowledged writes"), err)}
		}
	}
	return err
}

// unsetQuipuEnv removes all QUIPU_* variables from the environment that child processes inherit.
// Temporary nodes must not write to the user's database or join the user's cluster.
func unsetQuipuEnv() {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "QUIPU_") {
			os.Unsetenv(name)
		}
	}
}
