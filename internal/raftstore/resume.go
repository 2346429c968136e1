package raftstore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/quipudb/quipu/internal/raftstore/cluster"
	"github.com/quipudb/quipu/internal/raftstore/datadir"
	"github.com/quipudb/quipu/internal/raftstore/replica"
)

// This file lets a node resume with its own files after read errors. A bad sector and a short outage of shared
// storage both return EIO. But an outage can hit a majority, and then no repair is ever granted.
//
//  1. A node that can still run scrubs its files until all are readable, and then stops its store.
//  2. Repair verifies the closed directory, until that succeeds or the leader grants a repair.
//  3. The caller opens the store, with all the checks of a restart. Nothing in memory is reused.
//
// A node that has seen wrong or missing data never resumes, even if its files verify. A running node knows where
// its log ends, but Verify takes the loss of the final write for a torn write.

// readErrorGrace is how long a node waits for read errors to end before it asks for a repair. A repair gives up a
// copy that may be intact, while the same outage may be about to stop the other nodes.
const readErrorGrace = 30 * time.Second

// tryResume verifies the data directory once, and falls back on tryRepair if the read errors have lasted too long.
// If it finds other corruption, it returns an error that is not resumable.
func tryResume(ctx context.Context, cfg *Config, since time.Time) (cluster.Response, error) {
	node, err := datadir.Read(cfg.FS, cfg.Dir)
	switch {
	case errors.Is(err, fs.ErrNotExist), err == nil && (!node.Ready || node.Leaving):
		// The node has no data to resume with, so it joins as a new member.
		return cluster.Response{State: cluster.StateDone}, nil
	case err != nil:
		return cluster.Response{}, replica.WrapCorruption(err)
	case node.Diverged:
		return cluster.Response{}, explainCorruption(cfg, node, replica.WrapCorruption(replica.ErrDiverged))
	}
	_, err = Verify(uncachedFS{cfg.FS}, cfg.Dir)
	switch err = replica.WrapCorruption(err); {
	case err == nil:
		cfg.Logger.Info("data verified; resuming", "dir", cfg.Dir)
		return cluster.Response{State: cluster.StateDone}, nil
	case errors.Is(err, ErrCorrupt) && !replica.IsReadError(err):
		return cluster.Response{}, explainCorruption(cfg, node, err)
	case cfg.Now().Sub(since) < readErrorGrace:
		return unreadableResponse(err), nil
	}
	if remedy := manualRemedy(cfg, node); remedy != "" {
		return unreadableResponse(fmt.Errorf("%w; if that lasts: %s", err, remedy)), nil
	}
	return tryRepair(ctx, cfg)
}

func unreadableResponse(err error) cluster.Response {
	return cluster.PendingResponse(fmt.Sprintf("the node resumes once it can read all its files: %v", err))
}
