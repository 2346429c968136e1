package tablestore

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/redo"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// familyTenants has a partition for each tenant, with two guarded cells: its mode, if
// one was chosen, and that it is in use.
const familyTenants = 'T'

const (
	cellMode = "mode"
	cellUsed = "used"
)

// tenants knows the modes of tenants. The first write to a tenant puts it in use, and
// from then on its mode stays for ever: so a node may remember it, and no write can
// come to a tenant in a mode that it has no more.
type tenants struct {
	table    table.Table
	names    *directory
	used     *facts[string, tenant]
	lastLoss func() *redo.Loss // of the database

	mu sync.Mutex
	// taking has those that this node is putting in use, each with what is closed when
	// that is over. All batches that come meanwhile wait: dozens of conditional changes of one
	// partition keep each other from ever succeeding in Cassandra.
	taking map[string]chan struct{}
}

type tenant struct {
	name string
	mode Mode
	// listed: this node has put it on the list. Who only reads does not, and the database may have
	// forgotten that somebody had.
	listed bool
}

// keptTenants is how many tenants a node remembers.
const keptTenants = 1 << 17

func newTenants(t table.Table, names *directory, lastLoss func() *redo.Loss) *tenants {
	return &tenants{
		table: t, names: names, lastLoss: lastLoss, used: newFacts(keptTenants, func(t *tenant) string { return t.name }), taking: make(map[string]chan struct{}),
	}
}

// ErrInUse refuses another mode for a tenant that has been written to.
var ErrInUse = errors.New("the tenant has been written to: its mode is chosen before the first write, and stays")

// modes returns the modes of tenants. With use they are in use from then on.
func (t *tenants) modes(ctx context.Context, names map[string]bool, use bool) (map[string]Mode, error) {
	t.used.forget(t.lastLoss())
	found := make(map[string]Mode, len(names))
	var unknown []string
	for name := range names {
		if known, ok := t.used.get(name); ok && (known.listed || !use) {
			found[name] = known.mode
		} else {
			unknown = append(unknown, strings.Clone(name))
		}
	}
	if len(unknown) == 0 {
		return found, nil
	}
	if use {
		// First the list: a tenant in use is never missing there.
		if err := t.names.put(ctx, "", unknown); err != nil {
			return nil, err
		}
	}
	results := make([]Mode, len(unknown))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(sideBySide)
	for i, name := range unknown {
		group.Go(func() (err error) {
			results[i], err = t.find(ctx, name, use)
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	for i, name := range unknown {
		found[name] = results[i]
	}
	return found, nil
}

// sideBySide is how many calls one batch makes to the database at once, where each
// concerns one partition.
const sideBySide = 64

// find asks the database for a tenant's mode, and puts the tenant in use if it is to.
func (t *tenants) find(ctx context.Context, name string, use bool) (Mode, error) {
	if quipu.IsReserved(name) {
		if use {
			t.used.put(tenant{name, Spread, true})
		}
		return Spread, nil
	}
	if use {
		done, err := t.take(ctx, name)
		if err != nil {
			return 0, err
		}
		defer done()
		if known, ok := t.used.get(name); ok && known.listed {
			return known.mode, nil
		}
	}
	for {
		now, err := t.read(ctx, name)
		switch {
		case err != nil:
			return 0, err
		case now.used:
			t.used.put(tenant{name, now.mode, use})
			return now.mode, nil
		case !use:
			return now.mode, nil
		}
		if err := t.change(ctx, name, now, state{mode: now.mode, used: true}); err != nil {
			return 0, err
		}
	}
}

// take waits until nobody else of this node puts the tenant in use.
func (t *tenants) take(ctx context.Context, name string) (done func(), err error) {
	for {
		t.mu.Lock()
		over := t.taking[name]
		if over == nil {
			over = make(chan struct{})
			t.taking[name] = over
			t.mu.Unlock()
			return func() {
				t.mu.Lock()
				delete(t.taking, name)
				t.mu.Unlock()
				close(over)
			}, nil
		}
		t.mu.Unlock()
		select {
		case <-over:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// choose gives a tenant its mode, and lists it, so that people see what they have chosen.
func (t *tenants) choose(ctx context.Context, name string, m Mode) error {
	if quipu.IsReserved(name) {
		return &quipu.Error{Code: quipu.CodeReserved, Field: "tenant"}
	}
	if err := t.names.put(ctx, "", []string{name}); err != nil {
		return err
	}
	for {
		now, err := t.read(ctx, name)
		switch {
		case err != nil:
			return err
		case now.chosen && now.mode == m, now.used && now.mode == m:
			return nil
		case now.used:
			return ErrInUse
		}
		if err := t.change(ctx, name, now, state{mode: m, chosen: true}); err != nil {
			return err
		}
	}
}

// state is what a tenant's partition says.
type state struct {
	mode         Mode
	chosen, used bool
}

func tenantKey(name string) table.Key { return table.Key{Family: familyTenants, ID: name} }

// read returns what the tenant's partition says.
func (t *tenants) read(ctx context.Context, name string) (now state, err error) {
	var found []table.Content
	err = again(ctx, func() (err error) {
		found, err = t.table.Read(ctx, []table.Read{{Key: tenantKey(name)}})
		return err
	})
	if err != nil {
		return now, err
	}
	for _, c := range found[0].Guarded {
		switch c.Name {
		case cellUsed:
			now.used = true
		case cellMode:
			now.chosen = true
			if now.mode, err = ParseMode(string(c.Value)); err != nil {
				return now, fmt.Errorf("tenant %q: %w", name, err)
			}
		}
	}
	return now, nil
}

// change tries to go from one state to another, and is over when it returns. Whether it
// did, the next read tells.
func (t *tenants) change(ctx context.Context, name string, from, to state) error {
	c := table.Change{Key: tenantKey(name), If: []table.Cell{{Name: cellMode}, {Name: cellUsed}}}
	if from.chosen {
		c.If[0].Value = []byte(from.mode.String())
	}
	c.Set = []table.Cell{{Name: cellMode, Value: []byte(to.mode.String())}}
	if to.used {
		c.Set = append(c.Set, table.Cell{Name: cellUsed, Value: []byte{}})
	}
	return again(ctx, func() error {
		_, err := t.table.Change(ctx, c)
		if errors.Is(err, table.ErrUnknown) {
			_, err = t.table.Settle(ctx, table.Read{Key: c.Key})
		}
		return err
	})
}
