package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/tool/migrate"
)

type migrateCmd struct {
	From   []string      `help:"Base URLs of the source's nodes, comma-separated." required:"" placeholder:"URL"`
	To     []string      `help:"Base URLs of the target's nodes." required:"" placeholder:"URL"`
	Tenant []string      `help:"Only these tenants, comma-separated; all if missing." placeholder:"NAME"`
	Mode   string        `help:"How the tenants are kept in the target: spread or strict. It stays for ever." enum:"spread,strict," default:""`
	Mirror bool          `help:"Make the tenants in the target as they are in the source: also change, and delete, what was there."`
	Quiet  time.Duration `help:"Time between the last write and the comparison." default:"10s"`
	Leave  bool          `name:"leave-request-ids" help:"Don't move request ids: what a client sends again to the target counts once more."`
	JSON   bool          `help:"Print the report as JSON."`
}

// Help is printed by quipu migrate --help.
func (*migrateCmd) Help() string {
	return `Moves counters and item sets, with what remains until they expire, between running clusters of any stores: embedded, Cassandra, Bigtable.
Request ids come too: a write that the source took, and that its client sends again to the target, gets its first answer and counts nothing.
Stop all writes to both first. What the target holds already has to be the same; else nothing is written, and the names are told.
At the end all of it is compared, and what differs is told. A run that was interrupted or killed is begun again with the same command.

To move while the source still counts: run it once, stop the writes, and run it again with --mirror, which moves what has changed.`
}

// differencesShown bounds the differences that are told one by one.
const differencesShown = 20

// Run moves; exit 0 means that both clusters were seen to hold the same.
func (c *migrateCmd) Run(ctx context.Context) error {
	for _, tenant := range c.Tenant {
		if quipu.Reserved(tenant) {
			return &exitError{exitUsage, fmt.Errorf("--tenant %s: it is the cluster's own", tenant)}
		}
	}
	from, err := end(ctx, "--from", c.From)
	if err != nil {
		return err
	}
	to, err := end(ctx, "--to", c.To)
	if err != nil {
		return err
	}
	for _, server := range to.Servers() {
		if slices.Contains(from.Servers(), server) {
			return &exitError{exitUsage, fmt.Errorf("%s is in --from and in --to", server)}
		}
	}
	p, began, shown := newProgress(), time.Now(), 0
	totals, err := migrate.Run(ctx, migrate.Config{
		From: from, To: to, Tenants: c.Tenant, Mode: c.Mode, Mirror: c.Mirror, Quiet: c.Quiet, LeaveIDs: c.Leave,
		OnProgress: func(phase migrate.Phase, t migrate.Totals) {
			p.update("%s: %d tenants, %d counters, %d sets, %d items, %d request ids; %d written", phase, t.Tenants, t.Counters, t.Sets, t.Items, t.RequestIDs, t.Written)
		},
		OnDifference: func(what string) {
			if shown++; shown <= differencesShown {
				p.line("%s", what)
			}
		},
		OnEmpty: func(tenant string) { p.line("tenant %s has no counters and no sets in the source", tenant) },
	})
	p.done()
	if shown > differencesShown {
		p.line("… and %d more", shown-differencesShown)
	}
	switch {
	case ctx.Err() != nil:
		return errors.New("interrupted: the same command goes on from there")
	case errors.Is(err, migrate.ErrChanged):
		return &exitError{exitWrong, fmt.Errorf("%w: somebody writes to one of them. Stop that, and run it again with --mirror", err)}
	case errors.Is(err, migrate.ErrInTheWay):
		return fmt.Errorf("%w (see quipu migrate --help: --mirror, --tenant, --mode, --leave-request-ids)", err)
	case err != nil:
		return fmt.Errorf("%w; the same command goes on from there", err)
	case c.JSON:
		return json.NewEncoder(os.Stdout).Encode(struct {
			migrate.Totals
			Seconds float64 `json:"seconds"`
		}{totals, time.Since(began).Seconds()})
	}
	fmt.Printf("the same in both: %d tenants, %d counters, %d sets with %d items, %d request ids; %d written in %.1f s\n",
		totals.Tenants, totals.Counters, totals.Sets, totals.Items, totals.RequestIDs, totals.Written, time.Since(began).Seconds())
	return nil
}

// end returns a client of one of the two clusters, which answers.
func end(ctx context.Context, flag string, servers []string) (*client.Client, error) {
	first, err := client.New(client.Config{Servers: servers, Timeout: 10 * time.Second, FailFast: true})
	if err != nil {
		return nil, &exitError{exitUsage, fmt.Errorf("%s: %w", flag, err)}
	}
	if err := first.Ready(ctx); err != nil {
		return nil, &exitError{exitNoServer, fmt.Errorf("%s %s: %w", flag, strings.Join(servers, ","), err)}
	}
	return client.New(client.Config{Servers: servers, Timeout: time.Minute, NoIDs: true})
}
