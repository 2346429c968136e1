package tablestore

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// slowChanges is a table whose conditional changes take a while.
type slowChanges struct {
	table.Table
	changes int // no lock: they are to come one by one
}

func (s *slowChanges) Change(ctx context.Context, c table.Change) (bool, error) {
	s.changes++
	time.Sleep(time.Second)
	return s.Table.Change(ctx, c)
}

// TestTenantTakenOnce: however many batches are the first to write to a tenant, one change puts it
// in use, and who can't wait for that is told so.
func TestTenantTakenOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &slowChanges{Table: memtable.New()}
		all := newTenants(db, &directory{table: db, now: time.Now}, (&Store{}).lastLoss)
		use := func(ctx context.Context) error {
			_, err := all.modes(ctx, map[string]bool{"new": true}, true)
			return err
		}
		var batches sync.WaitGroup
		for range 50 {
			batches.Go(func() {
				if err := use(t.Context()); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		impatient, cancel := context.WithTimeout(t.Context(), time.Second/2)
		defer cancel()
		if use(impatient) == nil {
			t.Error("a tenant is in use before the change is made")
		}
		batches.Wait()
		if db.changes != 1 {
			t.Errorf("%d changes, want 1", db.changes)
		}
	})
}

// TestChosenTenantListed: a tenant is listed when its mode is chosen, before anybody writes to it.
func TestChosenTenantListed(t *testing.T) {
	db := memtable.New()
	names := &directory{table: db, now: time.Now}
	if err := newTenants(db, names, (&Store{}).lastLoss).choose(t.Context(), "billing", Strict); err != nil {
		t.Fatal(err)
	}
	if listed, _, err := names.page(t.Context(), "", "", "", 10); !slices.Equal(listed, []string{"billing"}) {
		t.Errorf("%q are listed, %v", listed, err)
	}
}

// TestDeletionUsesTenant: a deletion with a request id puts its tenant in use, though it found nothing: in
// another mode a copy of it would not be known, and take away what came later.
func TestDeletionUsesTenant(t *testing.T) {
	s := open(t, memtable.New(), "n1")
	deletion := op(quipu.KindDelete, "a")
	deletion.Options = &quipu.Options{ID: quipu.NewIDSource(nil).Next()}
	do(t, s, deletion)
	if err := s.SetMode(t.Context(), quipu.DefaultTenant, Strict); !errors.Is(err, ErrInUse) {
		t.Errorf("another mode: %v", err)
	}
	do(t, s, add("a", 5))
	if r := do(t, s, deletion); !r[0].Replayed || value(t, s, "a") != 5 {
		t.Errorf("a copy of the deletion: %+v, and the counter is %d", r[0], value(t, s, "a"))
	}
}
