package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"

	"github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/raftstore"
	"github.com/quipudb/quipu/internal/raftstore/datadir"
)

type backupCmd struct {
	serverFlags
	File string `arg:"" help:"File to create, or - for standard output."`
}

// Run downloads to a temporary file and then renames it, so an interrupted or corrupt backup never appears
// under the final name.
func (c *backupCmd) Run(ctx context.Context, cl *client.Client) error {
	body, err := send(ctx, cl, http.MethodGet, "/v1/backup")
	if err != nil {
		return err
	}
	defer body.Close()
	if c.File == "-" {
		_, err := raftstore.CopyBackup(ctx, os.Stdout, body)
		return err
	}

	if _, err := os.Stat(c.File); err == nil {
		return fmt.Errorf("%s already exists; choose another name", c.File)
	}
	temp, err := os.CreateTemp(filepath.Dir(c.File), filepath.Base(c.File)+".part-*")
	if err != nil {
		return err
	}
	defer os.Remove(temp.Name())
	n, err := raftstore.CopyBackup(ctx, temp, newProgressReader(body))
	if err := errors.Join(err, temp.Sync(), temp.Close()); err != nil {
		return fmt.Errorf("backup failed after %d bytes: %w", n, err)
	}
	if err := os.Rename(temp.Name(), c.File); err != nil {
		return err
	}

	text := fmt.Sprintf("%s: %d bytes\nrestore it with: quipu restore %[1]s --data DIR", c.File, n)
	return printOne(c.JSON, map[string]any{"file": c.File, "bytes": n}, text)
}

type restoreCmd struct {
	File string `arg:"" help:"Backup file, or - for standard input."`
	Data string `help:"Data directory to create; must be empty if it exists." env:"QUIPU_DATA" required:"" placeholder:"DIR"`
	Node string `help:"Name of the new node (default: the hostname)." env:"QUIPU_NODE"`
	JSON bool   `help:"Print the result as JSON."`
	embeddedStoreFlag
}

// Run creates the data directory for the first node of a new cluster.
func (c *restoreCmd) Run() (err error) {
	if err := c.requireEmbeddedStore("restore and serve the backup with --store raft, and copy it with quipu migrate"); err != nil {
		return err
	}
	if c.Node, err = nodeName(c.Node); err != nil {
		return err
	}
	in := io.NopCloser(os.Stdin)
	if c.File != "-" {
		if in, err = os.Open(c.File); err != nil {
			return err
		}
	}
	defer in.Close()
	info, err := raftstore.Restore(newProgressReader(in), c.Data, c.Node)
	if errors.Is(err, raftstore.ErrInvalidBackup) || errors.Is(err, raftstore.ErrCorrupt) {
		return &exitError{exitCorrupt, err}
	}
	if err != nil {
		return err
	}
	if c.JSON {
		return printJSON(info)
	}
	fmt.Printf("Restored the data of cluster %s as of %s into %s.\n", info.Cluster, info.LogTime.Format(timeLayout), c.Data)
	printNewCluster(info.NewCluster, c.Data, c.Node)
	return nil
}

// printNewCluster explains how to put a restored or recovered data directory into service. The flags must
// be safe on every later start, even with an empty directory, so they never include --bootstrap.
func printNewCluster(cluster datadir.ID, dir, node string) {
	fmt.Printf(`This is the first node of the new cluster %[1]s. Start it with:
  quipu serve --data %[2]s --node %[3]s --peer HOST:PORT --join OTHER-NODES
Start the other nodes in the same way, with empty data directories. For a single node, omit --peer and --join.
Regenerate the load balancer's configuration, so that nodes of the old cluster get no traffic:
  quipu balancer haproxy --nodes NODES --cluster %[1]s
  quipu balancer nginx --nodes NODES --cluster %[1]s --watch FILE
`, cluster, dir, node)
}
