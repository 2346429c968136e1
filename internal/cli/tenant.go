package cli

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/charmbracelet/x/term"

	"github.com/quipudb/quipu/client"
)

type tenantCmd struct {
	List   tenantListCmd   `cmd:"" help:"List the tenants that have data."`
	Delete tenantDeleteCmd `cmd:"" help:"Permanently delete all data of a tenant, including its usage, quotas and time zone."`
}

type tenantListCmd struct{ serverFlags }

func (c *tenantListCmd) Run(ctx context.Context, cl *client.Client) error {
	names := []string{}
	for name, err := range cl.Tenants(ctx) {
		if err != nil {
			return err
		}
		if c.JSON {
			names = append(names, name)
		} else {
			fmt.Println(name)
		}
	}
	if c.JSON {
		return printJSON(names)
	}
	return nil
}

type tenantDeleteCmd struct {
	serverFlags
	retryFlags
	Name string `arg:"" help:"Tenant name."`
	Yes  bool   `help:"Do not ask for confirmation. Required if standard input is not a terminal."`
}

func (c *tenantDeleteCmd) client() (*client.Client, error) { return c.clientFor(c.Name) }

func (c *tenantDeleteCmd) Run(ctx context.Context, cl *client.Client) error {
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
		return withRetryHint(err, id)
	}
	return printOne(c.JSON, map[string]string{"deleted": c.Name}, "deleted tenant "+c.Name)
}
