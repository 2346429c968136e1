package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/store/tablestore"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Database describes the external database behind a table store.
type Database struct {
	// Kind is the product name, Location identifies the instance, and Durability describes how writes
	// are made durable.
	Kind, Location, Durability string
	// Open connects to the database.
	Open func(context.Context) (table.Table, error)
}

// tableBackend adapts the table store to storeBackend. There is no leader: each node talks directly to
// the database and never to other nodes.
//
// Package tablestore calls an incarnation a Life. Its Ending field is 0 while it is active.
type tableBackend struct {
	*tablestore.Store
	db Database
}

func (n *Node) openTableStore(ctx context.Context) error {
	db := n.cfg.Database
	t, err := db.Open(ctx)
	if err != nil {
		return fmt.Errorf("open %s: %w", db.Kind, err)
	}
	http, resp := n.advertisedAddrs()
	info, err := json.Marshal(nodeInfo{http, resp, n.cfg.Version})
	if err != nil {
		return err
	}
	s, err := tablestore.Open(ctx, t, tablestore.Config{
		Node: n.cfg.NodeName, About: string(info), Deadline: n.cfg.Deadline, Logger: n.logger,
		Window: n.cfg.RequestIDRetention, SkewAllowance: n.cfg.MaxClockSkew,
		Now: n.cfg.now,
	})
	if err != nil {
		return err
	}
	n.store = &tableBackend{s, *db}
	return nil
}

// nodeInfo is the metadata that a node publishes in the database for other nodes.
type nodeInfo struct{ HTTP, RESP, Version string }

// StepDown does nothing, because there is no leader.
func (t *tableBackend) StepDown() {}

func (t *tableBackend) info() httpapi.StoreInfo {
	incarnation, _ := t.Incarnation()
	return httpapi.StoreInfo{Store: t.db.Kind, Cluster: t.db.Location, Incarnation: incarnation, WriteMethod: t.db.Durability}
}

func (t *tableBackend) collectors() []collector {
	return []collector{func(emit emitFunc) {
		s := t.Stats()
		for _, c := range s.Calls {
			emit("quipu_database_calls_total", "Calls to the database.", counter, float64(c.Calls), "call", c.Call)
			emit("quipu_database_partitions_total", "Partitions accessed by database calls.", counter, float64(c.Partitions), "call", c.Call)
			emit("quipu_database_failures_total", "Calls that failed and had no effect.", counter, float64(c.Failed), "call", c.Call)
			emit("quipu_database_unknown_total", "Calls with an unknown outcome.", counter, float64(c.Unknown), "call", c.Call)
			emit("quipu_database_seconds_total", "Time spent in database calls.", counter, float64(c.Microseconds)/1e6, "call", c.Call)
		}
		if s.Log != nil {
			emit("quipu_log_records_total", "Records written to this node's redo log.", counter, float64(s.Log.Records))
			emit("quipu_log_unflushed_cells", "Cells logged but not yet flushed to their partitions.", gauge, float64(s.Log.Due))
			emit("quipu_log_cached_partitions", "Counters cached in memory from the redo logs.", gauge, float64(s.Log.Held))
			emit("quipu_log_remote_logs", "Open redo logs of other incarnations that this node reads.", gauge, float64(s.Log.OtherLogs))
		}
		emit("quipu_incarnations", "Active node incarnations.", gauge, float64(s.Lives))
	}}
}

// heartbeatTimeout is how long a node counts as alive after it last renewed its entry in the database.
// It spans three renewals.
const heartbeatTimeout = 30 * time.Second

// nodes returns the latest incarnation of every node that has used the database, sorted by name.
func (t *tableBackend) nodes() []httpapi.Node {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	latest := make(map[string]registry.Life)
	for _, inc := range t.Lives(ctx) {
		if inc.Node != "" && inc.Epoch >= latest[inc.Node].Epoch {
			latest[inc.Node] = inc
		}
	}

	nodes := make([]httpapi.Node, 0, len(latest))
	for name, inc := range latest {
		var info nodeInfo
		json.Unmarshal([]byte(inc.About), &info) // missing metadata leaves the fields empty
		n := httpapi.Node{
			Name: name, ID: inc.Epoch, Role: "equal", State: "unknown", Incarnation: inc.ID.String(), LastSeenMs: -1,
			HTTP: info.HTTP, RESP: info.RESP, Version: info.Version,
		}
		if !inc.Seen.IsZero() {
			age := max(time.Since(inc.Seen), 0)
			n.LastSeenMs = age.Milliseconds()
			if age < heartbeatTimeout {
				n.State = "alive"
			}
		}
		self, _ := t.Incarnation()
		switch {
		case n.Incarnation == self:
			n.State, n.LastSeenMs = "alive", 0
		case inc.Ending != 0:
			n.State = "dead"
		}
		nodes = append(nodes, n)
	}
	slices.SortFunc(nodes, func(a, b httpapi.Node) int { return strings.Compare(a.Name, b.Name) })
	return nodes
}

// removeNode ends every incarnation of a node and keeps the data it wrote. A node has several
// incarnations if two processes share its name. A running node cannot be removed, because it would
// just start a new incarnation.
func (t *tableBackend) removeNode(ctx context.Context, name string) error {
	found := false
	for _, inc := range t.Lives(ctx) {
		if inc.Node != name || inc.Ending != 0 {
			continue
		}
		if age := time.Since(inc.Seen); age < heartbeatTimeout {
			return reject("remove "+name, fmt.Sprintf("the node was seen %s ago; stop it instead, or wait %s if it was killed",
				max(age, 0).Round(time.Second), heartbeatTimeout))
		}
		if err := t.EndLife(ctx, inc.ID); err != nil {
			return err
		}
		found = true
	}
	if !found {
		return reject("remove "+name, "no active node has that name")
	}
	return nil
}

func (t *tableBackend) transferTo(context.Context, string) error {
	return reject("transfer leadership", "the "+t.db.Kind+" store has no leader")
}

func (t *tableBackend) clock() (httpapi.Clock, error) {
	return httpapi.Clock{}, reject("read log time", "the "+t.db.Kind+" store has no cluster-wide clock")
}

func (t *tableBackend) resetClock(context.Context) error {
	return reject("reset log time", "the "+t.db.Kind+" store has no cluster-wide clock")
}

func (t *tableBackend) backup(context.Context, io.Writer) error {
	return reject("back up", "the counters are in "+t.db.Kind+": use its own backup tools")
}

func (t *tableBackend) tenantMode(ctx context.Context, tenant string) (string, error) {
	m, err := t.Mode(ctx, tenant)
	return m.String(), err
}

func (t *tableBackend) setTenantMode(ctx context.Context, tenant, mode string) error {
	m, err := tablestore.ParseMode(mode)
	if err == nil {
		err = t.SetMode(ctx, tenant, m)
	}
	if errors.Is(err, tablestore.ErrInUse) {
		return fmt.Errorf("%w: %w", httpapi.ErrRejected, err)
	}
	return err
}
