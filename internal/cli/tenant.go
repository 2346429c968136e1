package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"text/tabwriter"

	"github.com/charmbracelet/x/term"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/api/httpapi"
)

type tenantCmd struct {
	List   tenantListCmd   `cmd:"" help:"List tenants and their modes."`
	Set    tenantSetCmd    `cmd:"" help:"Set a tenant's mode before its first write."`
	Delete tenantDeleteCmd `cmd:"" help:"Delete all counters and item sets of a tenant."`
}

type tenantListCmd struct{ serverFlags }

func (c *tenantListCmd) Run(ctx context.Context) error {
	cl, err := c.clientFor(quipu.DefaultTenant)
	if err != nil {
		return err
	}
	modes := map[string]string{}
	w := tabwriter.NewWriter(os.Stdout, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "TENANT\tMODE")
	for name, err := range cl.Tenants(ctx) {
		if err != nil {
			return c.explain(err)
		}
		tenant, err := cl.WithTenant(name)
		if err != nil {
			return err
		}
		if modes[name], err = tenant.TenantMode(ctx); err != nil {
			return c.explain(err)
		}
		fmt.Fprintf(w, "%s\t%s\n", name, modes[name])
	}
	if c.JSON {
		return json.NewEncoder(os.Stdout).Encode(modes)
	}
	return w.Flush()
}

type tenantSetCmd struct {
	serverFlags
	Name string `arg:"" help:"Tenant name."`
	Mode string `help:"spread is faster; strict supports bounds, preconditions and expiry." enum:"spread,strict" required:""`
}

func (c *tenantSetCmd) Run(ctx context.Context) error {
	cl, err := c.clientFor(c.Name)
	if err != nil {
		return err
	}
	if err := cl.SetTenantMode(ctx, c.Mode); err != nil {
		return c.explain(err)
	}
	if c.JSON {
		return json.NewEncoder(os.Stdout).Encode(httpapi.TenantMode{Mode: c.Mode})
	}
	fmt.Printf("%s is %s\n", c.Name, c.Mode)
	return nil
}

type tenantDeleteCmd struct {
	serverFlags
	retryFlags
	Name string `arg:"" help:"Tenant name."`
	Yes  bool   `help:"Do not ask for confirmation. Required if standard input is not a terminal."`
}

func (c *tenantDeleteCmd) Run(ctx context.Context) error {
	cl, err := c.clientFor(c.Name)
	if err != nil {
		return err
	}
	if !c.Yes {
		if !term.IsTerminal(os.Stdin.Fd()) {
			return usageErrorf("deleting tenant %q cannot be undone; confirm with --yes", c.Name)
		}
		if !confirm(ctx, fmt.Sprintf("Permanently delete all data of tenant %q at %s?", c.Name, strings.Join(c.Server, ", "))) {
			return errNotConfirmed
		}
	}
	id := c.requestID(cl)
	if err := cl.DeleteTenant(ctx, id); err != nil {
		return c.explain(withRetryHint(err, id))
	}
	if c.JSON {
		return json.NewEncoder(os.Stdout).Encode(map[string]string{"deleted": c.Name})
	}
	fmt.Printf("deleted tenant %s\n", c.Name)
	return nil
}
