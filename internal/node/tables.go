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

// Database is where a node counts that has no data folder.
type Database struct {
	// Kind is the database's name, Place says which one, and Durable how it keeps what
	// was acknowledged; all for people.
	Kind, Place, Durable string
	// Open connects to it.
	Open func(context.Context) (table.Table, error)
}

// tables is the store in a database that others run. All nodes are equal there: each
// reaches the database by itself, and they don't know each other.
type tables struct {
	*tablestore.Store
	place Database
}

func (n *Node) openTables(ctx context.Context) error {
	db := n.cfg.Database
	t, err := db.Open(ctx)
	if err != nil {
		return fmt.Errorf("open %s: %w", db.Kind, err)
	}
	http, resp := n.addrs()
	about, err := json.Marshal(aboutNode{http, resp, n.cfg.Version})
	if err != nil {
		return err
	}
	s, err := tablestore.Open(ctx, t, tablestore.Config{
		Node: n.cfg.NodeName, About: string(about), Deadline: n.cfg.Deadline, Window: n.cfg.Window, SkewAllowance: n.cfg.SkewAllowance, Logger: n.logger,
		Now: func() time.Time { return time.Now().Add(n.cfg.ClockOffset) },
	})
	if err != nil {
		return err
	}
	n.store = &tables{s, *db}
	return nil
}

// aboutNode is what a node tells the others of itself, by the database.
type aboutNode struct{ HTTP, RESP, Version string }

// StepDown: nobody leads.
func (t *tables) StepDown() {}

func (t *tables) about() httpapi.About {
	incarnation, _ := t.Life()
	return httpapi.About{Store: t.place.Kind, Cluster: t.place.Place, Incarnation: incarnation, WriteMethod: t.place.Durable}
}

func (t *tables) metrics() []reader {
	return []reader{func(emit emit) {
		s := t.Stats()
		for _, c := range s.Calls {
			emit("quipu_database_calls_total", "Calls to the database.", total, float64(c.Calls), "call", c.Call)
			emit("quipu_database_partitions_total", "Partitions that the calls concerned.", total, float64(c.Partitions), "call", c.Call)
			emit("quipu_database_failures_total", "Calls that failed and had no effect.", total, float64(c.Failed), "call", c.Call)
			emit("quipu_database_unknown_total", "Calls whose outcome the database did not tell.", total, float64(c.Unknown), "call", c.Call)
			emit("quipu_database_seconds_total", "Time that the calls took.", total, float64(c.Microseconds)/1e6, "call", c.Call)
		}
		if s.Log != nil {
			emit("quipu_log_records_total", "Records that this node has written to its log in the database.", total, float64(s.Log.Records))
			emit("quipu_log_due_cells", "Cells that this node has logged and not yet written to their partitions.", gauge, float64(s.Log.Due))
			emit("quipu_log_held_partitions", "Counters that the node holds in memory as the logs have them.", gauge, float64(s.Log.Held))
			emit("quipu_log_others", "Logs of other nodes that this one reads, and of ended ones that are not closed yet.", gauge, float64(s.Log.OtherLogs))
		}
		emit("quipu_lives", "Lives of nodes that have not ended.", gauge, float64(s.Lives))
	}}
}

// silentAfter is for how long a node may leave its entry in the database as it is: three
// renewals.
const silentAfter = 30 * time.Second

// nodes lists the last life of each node that ever counted here.
func (t *tables) nodes() []httpapi.Node {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	last := make(map[string]registry.Life)
	for _, l := range t.Lives(ctx) {
		if l.Node != "" && l.Epoch >= last[l.Node].Epoch {
			last[l.Node] = l
		}
	}
	nodes := make([]httpapi.Node, 0, len(last))
	for name, l := range last {
		var about aboutNode
		json.Unmarshal([]byte(l.About), &about) // nothing of one that does not tell
		n := httpapi.Node{
			Name: name, ID: l.Epoch, Role: "equal", State: "unknown", Incarnation: l.ID.String(), LastSeenMs: -1,
			HTTP: about.HTTP, RESP: about.RESP, Version: about.Version,
		}
		if !l.Seen.IsZero() {
			silent := max(time.Since(l.Seen), 0)
			if n.LastSeenMs = silent.Milliseconds(); silent < silentAfter {
				n.State = "alive"
			}
		}
		switch own, _ := t.Life(); {
		case n.Incarnation == own:
			n.State, n.LastSeenMs = "alive", 0
		case l.Ending != 0:
			n.State = "dead"
		}
		nodes = append(nodes, n)
	}
	slices.SortFunc(nodes, func(a, b httpapi.Node) int { return strings.Compare(a.Name, b.Name) })
	return nodes
}

// removeNode ends all lives of a node: it has several where two processes count under its
// name. What it has counted stays. One that runs would begin another life.
func (t *tables) removeNode(ctx context.Context, name string) error {
	found := false
	for _, l := range t.Lives(ctx) {
		if l.Node != name || l.Ending != 0 {
			continue
		}
		if silent := time.Since(l.Seen); silent < silentAfter {
			return refuse("remove "+name, fmt.Sprintf("it was there %s ago: stop it first, which does the same (one that was killed can be removed after %s)",
				max(silent, 0).Round(time.Second), silentAfter))
		}
		if err := t.EndLife(ctx, l.ID); err != nil {
			return err
		}
		found = true
	}
	if !found {
		return refuse("remove "+name, "no node of that name lives")
	}
	return nil
}

func (t *tables) transferTo(context.Context, string) error {
	return refuse("transfer the leadership", "no node leads where all count in "+t.place.Kind)
}

func (t *tables) backup(context.Context, io.Writer) error {
	return refuse("back up", "the counters are in "+t.place.Kind+": use its own backup")
}

func (t *tables) tenantMode(ctx context.Context, tenant string) (string, error) {
	m, err := t.Mode(ctx, tenant)
	return m.String(), err
}

func (t *tables) setTenantMode(ctx context.Context, tenant, mode string) error {
	m, err := tablestore.ParseMode(mode)
	if err == nil {
		err = t.SetMode(ctx, tenant, m)
	}
	if errors.Is(err, tablestore.ErrInUse) {
		return fmt.Errorf("%w: %w", httpapi.ErrRefused, err)
	}
	return err
}
