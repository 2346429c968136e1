package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/quipudb/quipu/internal/tool/chaos"
)

type simulateCmd struct {
	Seconds int    `help:"How long there is load." default:"60"`
	Rate    int    `help:"Writes a second." default:"500"`
	LB      string `name:"lb" help:"What stands before the nodes: haproxy, nginx or none; auto takes what is installed." enum:"auto,haproxy,nginx,none" default:"auto"`
}

// Help is printed by quipu simulate --help.
func (*simulateCmd) Help() string {
	return `Starts three nodes and a balancer on free ports over a temporary folder and writes to them, while one node after the other is killed,
stopped, held (SIGSTOP) and cut off from the others. On a terminal it is a live view, else plain lines. At the end each node is asked for every
counter and item, and the answers are compared with what was acknowledged: exit code 5 says that one is wrong.`
}

// Run exits 0 if the counts are right.
func (c *simulateCmd) Run(ctx context.Context) error {
	if c.Seconds < 1 || c.Rate < 1 || c.Rate > 10_000 {
		return &exitError{exitUsage, errors.New("--seconds is at least 1, --rate 1 to 10000")}
	}
	forgetSettings()
	binary, err := os.Executable()
	if err != nil {
		return err
	}
	if c.LB == "auto" {
		c.LB = ""
	}
	// Nothing stays behind either when the terminal is closed, or nobody reads the lines
	// any more: then a write fails, in place of ending the process.
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGHUP)
	defer stop()
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	verdict, err := chaos.Watch(ctx, chaos.Config{Binary: binary, Balancer: c.LB, Length: time.Duration(c.Seconds) * time.Second, Rate: c.Rate}, os.Stdin, os.Stdout)
	if verdict != nil {
		fmt.Print(verdict)
		if len(verdict.Wrong) > 0 {
			return &exitError{exitWrong, errors.Join(errors.New("the counts are WRONG"), err)}
		}
	}
	return err
}
