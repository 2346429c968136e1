package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/tool/migrate"
)

type migrateCmd struct {
	From           []string      `help:"Source nodes, as host:port or URL." required:"" placeholder:"ADDR"`
	To             []string      `help:"Target nodes, as host:port or URL." required:"" placeholder:"ADDR"`
	Tenant         []string      `help:"Tenants to copy (default: all)."`
	Mirror         bool          `help:"Overwrite and delete data in the target tenants to match the source."`
	SettleTime     time.Duration `help:"Delay between the last write and the final comparison." default:"10s"`
	SkipRequestIDs bool          `name:"skip-request-ids" help:"Do not copy request IDs. A retry sent to the target then counts again."`
	JSON           bool          `help:"Print the report as JSON."`

	Source credentialFlags `embed:"" prefix:"from-" envprefix:"QUIPU_FROM_" group:"credentials"`
	Target credentialFlags `embed:"" prefix:"to-" envprefix:"QUIPU_TO_" group:"credentials"`
}

func (*migrateCmd) Help() string {
	return `Copies counters, item sets, hashes and their remaining TTLs between clusters with any stores, together
with each tenant's usage history, quotas and time zone. It also copies request IDs and other
deduplication records, so the target recognizes a retry of a write that the source applied.

Stop all writes to both clusters first. If the target has conflicting data, the conflicts are listed
and nothing is written. After copying, the clusters are compared. To resume an interrupted
migration, run the same command again.

To shorten the downtime, migrate once while the source is live. Then stop the writes, and migrate
again with --mirror to copy the changes.

Each cluster has its own token and TLS flags. QUIPU_TOKEN is not used, so that one cluster never
receives the other's token. Give both tokens the admin permission for all tenants.`
}

// maxDifferencesShown is the number of differences that are listed individually.
const maxDifferencesShown = 20

// Run succeeds only if the final comparison finds the same data in both clusters.
func (c *migrateCmd) Run(ctx context.Context) error {
	for _, tenant := range c.Tenant {
		if quipu.IsReserved(tenant) {
			return usageErrorf("--tenant %s: reserved tenants cannot be migrated", tenant)
		}
	}
	from, err := connectCluster(ctx, endpoint{credentialFlags: c.Source, servers: c.From, serverFlag: "from", prefix: "from-"})
	if err != nil {
		return err
	}
	to, err := connectCluster(ctx, endpoint{credentialFlags: c.Target, servers: c.To, serverFlag: "to", prefix: "to-"})
	if err != nil {
		return err
	}
	for _, server := range to.Servers() {
		if slices.Contains(from.Servers(), server) {
			return usageErrorf("%s is in both --from and --to", server)
		}
	}

	statusLine := newProgress()
	start := time.Now()
	numDifferences := 0
	totals, err := migrate.Run(ctx, migrate.Config{
		From: from, To: to, Tenants: c.Tenant, Mirror: c.Mirror, SettleTime: c.SettleTime, SkipRequestIDs: c.SkipRequestIDs,
		OnProgress: func(phase migrate.Phase, t migrate.Totals) {
			statusLine.update("%s: %d tenants, %d counters, %d sets, %d items, %d hashes, %d fields, "+
				"%d hidden names, %d request IDs; %d written",
				phase, t.Tenants, t.Counters, t.Sets, t.Items, t.Hashes, t.Fields, t.HiddenNames, t.RequestIDs, t.Written)
		},
		OnDifference: func(difference string) {
			numDifferences++
			if numDifferences <= maxDifferencesShown {
				statusLine.printLine("%s", difference)
			}
		},
		OnEmptyTenant: func(tenant string) {
			statusLine.printLine("tenant %s has no data in the source", tenant)
		},
	})
	statusLine.clear()
	if numDifferences > maxDifferencesShown {
		statusLine.printLine("… and %d more", numDifferences-maxDifferencesShown)
	}

	switch {
	case ctx.Err() != nil:
		return errors.New("interrupted; run the same command to resume")
	case errors.Is(err, migrate.ErrMismatch):
		return &exitError{exitMismatch, fmt.Errorf("%w; stop all writes to both clusters and run again with --mirror", err)}
	case errors.Is(err, migrate.ErrConflict):
		return fmt.Errorf("%w (see quipu migrate --help: --mirror, --tenant, --skip-request-ids)", err)
	case errors.Is(err, quipu.ErrForbidden):
		return fmt.Errorf("%w; both tokens need the admin permission for all tenants", err)
	case errors.Is(err, quipu.ErrInvalid): // a rerun would fail in the same way
		return err
	case err != nil:
		return fmt.Errorf("%w; run the same command to resume", err)
	case c.JSON:
		return printJSON(struct {
			migrate.Totals
			Seconds float64 `json:"seconds"`
		}{totals, time.Since(start).Seconds()})
	}
	fmt.Printf("source and target match: %d tenants, %d counters, %d sets with %d items, %d hashes with %d fields, "+
		"%d hidden names, %d request IDs; %d written in %.1f s\n",
		totals.Tenants, totals.Counters, totals.Sets, totals.Items, totals.Hashes, totals.Fields,
		totals.HiddenNames, totals.RequestIDs, totals.Written, time.Since(start).Seconds())
	return nil
}

// connectCluster checks that one of the servers is ready and accepts the token, and returns a client
// for them.
func connectCluster(ctx context.Context, e endpoint) (*client.Client, error) {
	probe, err := e.newClient(client.Config{Tenant: quipu.DefaultTenant, Timeout: 10 * time.Second, FailFast: true})
	if err != nil {
		return nil, fmt.Errorf("--%s: %w", e.serverFlag, err)
	}
	if err := probe.Ready(ctx); err != nil {
		return nil, &exitError{exitNoServer, fmt.Errorf("--%s: %w", e.serverFlag, e.explain(err))}
	}
	// Readiness needs no token. Any other error of this request is left for the migration to report.
	if _, err := probe.Get(ctx, "probe"); errors.Is(err, quipu.ErrUnauthenticated) {
		return nil, fmt.Errorf("--%s: %w", e.serverFlag, e.explain(err))
	}
	return e.newClient(client.Config{Tenant: quipu.DefaultTenant, Timeout: time.Minute, NoIDs: true})
}
