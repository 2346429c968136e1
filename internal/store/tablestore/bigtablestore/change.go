package bigtablestore

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"sync"
	"time"

	"cloud.google.com/go/bigtable"
	"github.com/cenkalti/backoff/v5"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// maxUnknown bounds the rows that are remembered for Settle.
const maxUnknown = 10_000

// Change implements table.Table.
func (t *Table) Change(ctx context.Context, c table.Change) (applied bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, t.cfg.Timeout)
	defer cancel()
	row := rowKey(c.Key)
	for {
		seen, asExpected, err := t.expect(ctx, row, c.If)
		if err != nil || !asExpected {
			return false, err
		}
		applied, err := t.replace(ctx, row, seen, c)
		if err != nil || applied {
			return applied, err
		}
		// Another change came between, perhaps of other cells.
	}
}

// expect reads the row's version, and whether its guarded cells are as wanted.
func (t *Table) expect(ctx context.Context, row string, wanted []table.Cell) (seen string, yes bool, err error) {
	names := make([]string, len(wanted))
	for i, w := range wanted {
		names[i] = w.Name
	}
	for first := true; first || len(wanted) > 0; first = false {
		filters, n := cellsNamed(names, guarded)
		filter := bigtable.FamilyFilter(version)
		if n > 0 {
			filter = bigtable.InterleaveFilters(append(filters, filter)...)
		}
		r, err := t.rows.ReadRow(ctx, row, bigtable.RowFilter(bigtable.ChainFilters(filter, bigtable.LatestNFilter(1))))
		if err != nil {
			return "", false, failed(ctx, "read from Bigtable before a change", err)
		}
		// If the row changes before the next names are read, its version is no longer the first.
		if first && len(r[version]) > 0 {
			seen = string(r[version][0].Value)
		}
		found := make(map[string][]byte, n)
		for _, c := range decode(r, guarded) {
			found[c.Name] = c.Value
		}
		for _, w := range wanted[:n] {
			if value := found[w.Name]; (value == nil) != (w.Value == nil) || !bytes.Equal(value, w.Value) {
				return "", false, nil
			}
		}
		wanted, names = wanted[n:], names[n:]
	}
	return seen, true, nil
}

// replace applies c if the row still has the version that was seen, or none. It is sent
// once: the client does not repeat conditional mutations.
func (t *Table) replace(ctx context.Context, row, seen string, c table.Change) (applied bool, err error) {
	m := bigtable.NewMutation()
	for _, s := range c.Set {
		m.Set(guarded, s.Name, 0, s.Value)
	}
	for _, name := range c.Delete {
		m.DeleteCellsInColumn(guarded, name)
	}
	newVersion(m)
	conditional := bigtable.NewCondMutation(bigtable.FamilyFilter(version), nil, m)
	if seen != "" {
		conditional = bigtable.NewCondMutation(
			bigtable.ChainFilters(bigtable.FamilyFilter(version), bigtable.LatestNFilter(1), bigtable.ValueFilter(seen)), m, nil)
	}
	var matched bool
	err = t.rows.Apply(ctx, row, conditional, bigtable.GetCondMutationResult(&matched))
	switch {
	case err == nil:
		return matched == (seen != ""), nil
	case refused(err):
		return false, failed(ctx, "change in Bigtable", err)
	}
	t.unknown.add(row)
	return false, fmt.Errorf("%w: %w", table.ErrUnknown, failed(ctx, "change in Bigtable", err))
}

// newVersion gives the row another version. The former one is deleted first, since its
// timestamp may be ahead; a row's mutations are applied in order. The service gives the
// new one its timestamp, and so the client does not repeat the request: no version may be
// written twice, or one that was replaced could come back.
func newVersion(m *bigtable.Mutation) {
	m.DeleteCellsInColumn(version, "")
	m.Set(version, "", bigtable.ServerTime, []byte(rand.Text()))
}

// Settle implements table.Table.
func (t *Table) Settle(ctx context.Context, r table.Read) ([]table.Cell, error) {
	ctx, cancel := context.WithTimeout(ctx, t.cfg.Timeout)
	defer cancel()
	row := rowKey(r.Key)
	if last, some := t.unknown.of(row); some {
		if err := t.replaceVersion(ctx, row); err != nil {
			return nil, failed(ctx, "settle changes in Bigtable", err)
		}
		t.unknown.settled(row, last)
	}
	contents, err := t.Read(ctx, []table.Read{r})
	if err != nil {
		return nil, err
	}
	return contents[0].Guarded, nil
}

// replaceVersion keeps what is under way from taking effect. An attempt that is lost and
// arrives later only has a change that is then under way look again.
func (t *Table) replaceVersion(ctx context.Context, row string) error {
	delays := backoff.ExponentialBackOff{InitialInterval: 10 * time.Millisecond, MaxInterval: time.Second, Multiplier: 2}
	for {
		m := bigtable.NewMutation()
		newVersion(m)
		err := t.rows.Apply(ctx, row, m)
		if err == nil || refused(err) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(delays.NextBackOff()):
		}
	}
}

// unknownChanges remembers the rows of changes that may yet take effect. The zero value is
// ready.
type unknownChanges struct {
	mu    sync.Mutex
	count uint64
	rows  map[string]uint64 // the count at the row's last one
	more  bool              // there were too many: any row may have one
}

func (u *unknownChanges) add(row string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.rows == nil {
		u.rows = make(map[string]uint64)
	}
	if _, known := u.rows[row]; !known && len(u.rows) == maxUnknown {
		u.more = true
		return
	}
	u.count++
	u.rows[row] = u.count
}

func (u *unknownChanges) of(row string) (last uint64, some bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	last, some = u.rows[row]
	return last, some || u.more
}

// settled forgets a row, unless another change of it has become unknown since.
func (u *unknownChanges) settled(row string, last uint64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.rows[row] == last {
		delete(u.rows, row)
	}
}
