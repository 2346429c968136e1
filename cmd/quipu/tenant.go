package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"text/tabwriter"

	"github.com/quipudb/quipu/internal/api/httpapi"
)

type tenantCmd struct {
	List tenantListCmd `cmd:"" help:"List the tenants and how their counters are kept."`
	Set  tenantSetCmd  `cmd:"" help:"Choose how a tenant's counters are kept, before the first write to it."`
}

type tenantListCmd struct{ target }

// Run prints a line for each tenant.
func (c *tenantListCmd) Run(ctx context.Context) error {
	all, err := c.client()
	if err != nil {
		return err
	}
	modes := map[string]string{}
	w := tabwriter.NewWriter(os.Stdout, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "TENANT\tMODE")
	for name, err := range all.Tenants(ctx) {
		if err != nil {
			return c.explain(err)
		}
		one, err := all.WithTenant(name)
		if err != nil {
			return err
		}
		if modes[name], err = one.TenantMode(ctx); err != nil {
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
	target
	Name string `arg:"" help:"Tenant."`
	Mode string `help:"spread: each node adds for itself, fast; strict: every operation is one step, with bounds, preconditions and expiry." enum:"spread,strict" required:""`
}

// Run returns when the mode is chosen.
func (c *tenantSetCmd) Run(ctx context.Context) error {
	all, err := c.client()
	if err != nil {
		return err
	}
	one, err := all.WithTenant(c.Name)
	if err != nil {
		return err
	}
	if err := one.SetTenantMode(ctx, c.Mode); err != nil {
		return c.explain(err)
	}
	if c.JSON {
		return json.NewEncoder(os.Stdout).Encode(httpapi.TenantMode{Mode: c.Mode})
	}
	fmt.Printf("%s is %s\n", c.Name, c.Mode)
	return nil
}
