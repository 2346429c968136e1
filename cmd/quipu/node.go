package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/store/raftstore"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

type nodeCmd struct {
	List     nodeListCmd     `cmd:"" help:"List the cluster's nodes."`
	Status   nodeStatusCmd   `cmd:"" help:"Print the counters that a node keeps of itself, alive or dead, and what its last restart restored; without a name those of all nodes, or what quipu up runs on this machine."`
	Transfer nodeTransferCmd `cmd:"" help:"Make a node the leader."`
	Remove   nodeRemoveCmd   `cmd:"" help:"Remove a node from the cluster for good."`
	Rebuild  nodeRebuildCmd  `cmd:"" help:"Empty the data folder of a damaged node, so that it gets all from the others at its next start."`
	Recover  nodeRecoverCmd  `cmd:"" help:"Found a new cluster from the folder of one member, when a majority is lost for ever."`
}

// call sends a request to the first server that answers, and returns the body of
// an answer of success.
func (s *service) call(ctx context.Context, method, path string) (io.ReadCloser, error) {
	var errs []error
	for _, server := range s.Server {
		req, err := http.NewRequestWithContext(ctx, method, strings.TrimSuffix(server, "/")+path, nil)
		if err != nil {
			return nil, err
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if resp.StatusCode == http.StatusOK {
			return resp.Body, nil
		}
		defer resp.Body.Close()
		var problem struct{ Detail string }
		if json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(&problem) != nil || problem.Detail == "" {
			problem.Detail = resp.Status
		}
		return nil, fmt.Errorf("%s %s: %s", method, path, problem.Detail)
	}
	return nil, &exitError{exitNoServer, fmt.Errorf("no server at %s, start one: quipu serve (or name another: --server, QUIPU_SERVER): %w", strings.Join(s.Server, ", "), errors.Join(errs...))}
}

func (s *service) get(ctx context.Context, path string) (io.ReadCloser, error) {
	return s.call(ctx, http.MethodGet, path)
}

// ask reads an answer into v, or prints it where JSON is wanted, and reports
// whether v is still to be printed.
func (s *service) ask(ctx context.Context, method, path string, v any) (show bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, s.Within)
	defer cancel()
	body, err := s.call(ctx, method, path)
	if err != nil {
		return false, err
	}
	defer body.Close()
	if s.JSON {
		_, err := io.Copy(os.Stdout, body)
		return false, err
	}
	return true, json.NewDecoder(body).Decode(v)
}

type nodeListCmd struct{ service }

// Run prints the nodes as the server sees them.
func (c *nodeListCmd) Run(ctx context.Context) error {
	var list httpapi.Nodes
	if show, err := c.ask(ctx, http.MethodGet, "/v1/nodes", &list); !show || err != nil {
		return err
	}
	w := tabwriter.NewWriter(os.Stdout, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "NODE\tROLE\tSTATE\tLEASE\tLAST SEEN\tENTRIES BEHIND\tHTTP\tREDIS\tPEER\tVERSION")
	for _, n := range list.Nodes {
		seen := "-"
		if n.LastSeenMs >= 0 {
			seen = (time.Duration(n.LastSeenMs) * time.Millisecond).Round(100*time.Millisecond).String() + " ago"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%d\t%s\t%s\t%s\t%s\n",
			n.Name, n.Role, n.State, cmp.Or(n.Lease, "-"), seen, n.Lag, cmp.Or(n.HTTP, "-"), cmp.Or(n.RESP, "-"), cmp.Or(n.Peer, "-"), cmp.Or(n.Version, "-"))
	}
	return w.Flush()
}

type nodeTransferCmd struct {
	service
	Name string `arg:"" help:"Node that is to lead."`
}

// Run returns when the node leads.
func (c *nodeTransferCmd) Run(ctx context.Context) error {
	return c.change(ctx, http.MethodPost, "/v1/nodes/"+url.PathEscape(c.Name)+"/transfer", c.Name+" leads")
}

type nodeRemoveCmd struct {
	service
	Name string `arg:"" help:"Node to remove. It must not run with its old folder again."`
}

// Run returns when the node is removed.
func (c *nodeRemoveCmd) Run(ctx context.Context) error {
	return c.change(ctx, http.MethodDelete, "/v1/nodes/"+url.PathEscape(c.Name), c.Name+" does not belong to the cluster any more")
}

func (s *service) change(ctx context.Context, method, path, done string) error {
	var answer struct{ Node string }
	show, err := s.ask(ctx, method, path, &answer)
	if show && err == nil {
		fmt.Println(done)
	}
	return err
}

type nodeRebuildCmd struct {
	Data string `help:"Data folder of the node, which must not run." env:"QUIPU_DATA" required:"" placeholder:"DIR"`
	Yes  bool   `help:"Don't ask."`
}

// Run empties the folder; the node joins again at its next start.
func (c *nodeRebuildCmd) Run() error {
	node, err := datadir.Read(wal.DiskFS(), c.Data)
	if err != nil {
		return fmt.Errorf("%w (where NODE itself is damaged, move the folder away and start with --join)", err)
	}
	if len(node.Peers) == 0 {
		return fmt.Errorf("node %s knows of no other nodes: what its folder holds is nowhere else", node.Name)
	}
	if !c.Yes && !confirm(fmt.Sprintf("Remove the state and log of node %s in %s? It will get them from %s.", node.Name, c.Data, strings.Join(node.Peers, ", "))) {
		return errors.New("nothing was changed")
	}
	if err := raftstore.Rebuild(c.Data, node.Name); err != nil {
		return err
	}
	fmt.Printf("Start it as before: it joins again by itself (quipu serve --data %s --node %s --peer …)\n", c.Data, node.Name)
	return nil
}

type nodeRecoverCmd struct {
	From  string `arg:"" help:"Data folder of the member that has most; it stays as it is."`
	To    string `help:"Data folder to make." required:"" placeholder:"DIR"`
	Node  string `help:"Name of the node that it will be (default: that of the member)." placeholder:"NAME"`
	Force bool   `help:"You know that a majority of the old cluster is lost, and that no member of it will run again."`
}

// Run makes the first node of a new cluster from what one member has.
func (c *nodeRecoverCmd) Run() error {
	old, err := datadir.Read(wal.DiskFS(), c.From)
	if err != nil {
		return err
	}
	if !c.Force {
		return &exitError{exitUsage, fmt.Errorf("node %s may lack what the lost members acknowledged last, and has what was never acknowledged: "+
			"use this only when a majority is lost for ever, and no member of the old cluster will run again; then say --force", old.Name)}
	}
	if c.Node == "" {
		c.Node = old.Name
	}
	info, err := raftstore.Recover(c.From, c.To, c.Node)
	if err != nil {
		return err
	}
	fmt.Printf("%s holds what node %s had: entry %d, log time %s.\nWhat others acknowledged after it is lost.\n"+
		"It is the first node of a new cluster: quipu serve --data %s --node %s --peer …\nLet others join it with empty folders.\n",
		c.To, old.Name, info.Entry, info.LogTime.Format("2006-01-02 15:04:05 MST"), c.To, c.Node)
	return nil
}

// confirm asks a person, and takes everything but yes for no.
func confirm(question string) bool {
	fmt.Fprint(os.Stderr, question, " [y/N] ")
	var answer string
	fmt.Scanln(&answer)
	return answer == "y" || answer == "yes"
}
