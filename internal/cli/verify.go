package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/quipudb/quipu/internal/store/raftstore"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
)

type verifyCmd struct {
	Dir  string `arg:"" help:"Data directory."`
	JSON bool   `help:"Print the report as JSON."`
}

// Run checks the directory's checksums, invariants and totals. A missing or locked directory is an
// ordinary failure, so that exitCorrupt is reserved for failed checks.
func (c *verifyCmd) Run() error {
	if _, err := os.Stat(c.Dir); err != nil {
		return err
	}
	if !datadir.HasNodeData(c.Dir) {
		return fmt.Errorf("%s is not a node's data directory (quipu up uses the subdirectories n1, n2 and so on)", c.Dir)
	}
	r, err := raftstore.Verify(c.Dir)
	if errors.Is(err, datadir.ErrInUse) {
		return err
	}
	if c.JSON {
		enc := json.NewEncoder(os.Stdout)
		enc.SetIndent("", "  ")
		if jerr := enc.Encode(r); jerr != nil {
			return jerr
		}
	} else if err == nil {
		fmt.Printf("node %s, cluster %s\n", r.Node.Name, r.Node.Cluster)
		fmt.Printf("log: %d segments, entries %d to %d, %d bytes\n", r.Log.Segments, r.Log.FirstIndex, r.Log.LastIndex, r.Log.Bytes)
		fmt.Printf("state: entry %d, %d names, %d items, %d request IDs\n", r.State.Index, r.State.Names, r.State.Items, r.State.RequestIDs)
		for _, t := range r.State.Tenants {
			fmt.Printf("  %s: %d counters (sum %d), %d sets (%d items)\n", t.Name, t.Counters, t.Sum, t.Sets, t.Items)
		}
		fmt.Println("no corruption found")
	}
	if err != nil {
		return &exitError{exitCorrupt, err}
	}
	return nil
}
