package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/quipudb/quipu/internal/store/raftstore"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
)

type verifyCmd struct {
	Dir  string `arg:"" help:"Data folder."`
	JSON bool   `help:"Print the report as JSON."`
}

// Run checks the folder; damage exits with 3. A folder that can't be checked is
// not a damaged one.
func (c *verifyCmd) Run() error {
	if _, err := os.Stat(c.Dir); err != nil {
		return err
	}
	if !datadir.Holds(c.Dir) {
		return fmt.Errorf("%s is no node's data folder (those of quipu up are n1, n2 … in its folder)", c.Dir)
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
		fmt.Printf("state: entry %d, %d names, %d items, %d request ids\n", r.State.Index, r.State.Names, r.State.Items, r.State.RequestIDs)
		for _, t := range r.State.Tenants {
			fmt.Printf("  %s: %d counters (sum %d), %d sets (%d items)\n", t.Name, t.Counters, t.Sum, t.Sets, t.Items)
		}
		fmt.Println("no damage found")
	}
	if err != nil {
		return &exitError{exitDamage, err}
	}
	return nil
}
