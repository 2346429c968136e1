package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"os"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/alecthomas/kong"

	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/supervisor"
)

type nodeStatusCmd struct {
	service
	Data string `help:"Folder of quipu up, which knows of restarts on this machine." env:"QUIPU_DATA" default:"./data" placeholder:"DIR"`
	Name string `arg:"" optional:"" help:"Node."`
}

// Run prints a node's counters as the server holds them, also one that is cut off.
// Without a name it prints the state of what quipu up runs on this machine; where that
// is nothing, or a server was named, the counters of all nodes; and if no server answers
// either, what quipu up ran.
func (c *nodeStatusCmd) Run(ctx context.Context, line *kong.Context) error {
	local, err := supervisor.ReadStatusNow(c.Data)
	if c.Name != "" {
		return c.one(ctx, local)
	}
	asked := named(line, "server") || os.Getenv("QUIPU_SERVER") != ""
	if asked || local == nil || local.PID == 0 {
		failed := c.all(ctx)
		if failed == nil {
			return nil
		}
		if asked || local == nil {
			return errors.Join(failed, err)
		}
	}
	if c.JSON {
		return json.NewEncoder(os.Stdout).Encode(local)
	}
	return local.Write(os.Stdout)
}

// named reports whether a flag stands on the command line.
func named(line *kong.Context, flag string) bool {
	return slices.ContainsFunc(line.Path, func(p *kong.Path) bool { return p.Flag != nil && p.Flag.Name == flag })
}

// one prints the counters of one node, and what its last restart on this machine restored.
func (c *nodeStatusCmd) one(ctx context.Context, local *supervisor.Status) error {
	var status httpapi.NodeCounters
	if show, err := c.ask(ctx, http.MethodGet, countersOf(c.Name), &status); !show || err != nil {
		return err
	}
	tellAge(&status)
	var last *supervisor.Restore
	if local != nil {
		last = local.Of(c.Name).LastRestore
	}
	w := tabwriter.NewWriter(os.Stdout, 0, 8, 2, ' ', tabwriter.AlignRight)
	if last == nil {
		for _, name := range slices.Sorted(maps.Keys(status.Counters)) {
			fmt.Fprintf(w, "%d\t  %s\n", status.Counters[name], name)
		}
		return w.Flush()
	}
	fmt.Printf("restored %s in %v, after: %s\n", last.Ended.Format(time.DateTime), time.Duration(last.TookMs)*time.Millisecond, last.Why)
	fmt.Fprintln(w, "BEFORE\tAFTER\tNOW\t")
	for _, name := range slices.Sorted(maps.Keys(status.Counters)) {
		fmt.Fprintf(w, "%s\t%s\t%d\t  %s\n", last.Before.Tell(name), last.After.Tell(name), status.Counters[name], name)
	}
	return w.Flush()
}

// all prints the counters of all nodes, a column for each.
func (c *nodeStatusCmd) all(ctx context.Context) error {
	quiet := c.service
	quiet.JSON = false // the answers are put together first
	var list httpapi.Nodes
	if _, err := quiet.ask(ctx, http.MethodGet, "/v1/nodes", &list); err != nil {
		return err
	}
	nodes := make([]httpapi.NodeCounters, len(list.Nodes))
	names := make(map[string]bool)
	for i, n := range list.Nodes {
		if _, err := quiet.ask(ctx, http.MethodGet, countersOf(n.Name), &nodes[i]); err != nil {
			return err
		}
		for name := range nodes[i].Counters {
			names[name] = true
		}
	}
	if c.JSON {
		return json.NewEncoder(os.Stdout).Encode(nodes)
	}
	w := tabwriter.NewWriter(os.Stdout, 0, 8, 2, ' ', tabwriter.AlignRight)
	for i := range nodes {
		fmt.Fprintf(w, "%s\t", nodes[i].Node)
	}
	fmt.Fprintln(w)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		for i := range nodes {
			fmt.Fprintf(w, "%d\t", nodes[i].Counters[name])
		}
		fmt.Fprintf(w, "  %s\n", name)
	}
	if len(nodes) > 0 {
		tellAge(&nodes[0])
	}
	return w.Flush()
}

func countersOf(node string) string {
	return "/v1/nodes/" + url.PathEscape(node) + "/counters?consistency=stale"
}

// tellAge says that the server's counters are older than those of a whole cluster: they
// are committed each second or, where nobody writes, each ten.
func tellAge(status *httpapi.NodeCounters) {
	if age := time.Duration(*cmp.Or(status.AgeMs, new(int64))) * time.Millisecond; age >= 10*time.Second {
		fmt.Fprintf(os.Stderr, "The server is cut off from its cluster: these are %v old.\n", age.Round(time.Second))
	}
}
