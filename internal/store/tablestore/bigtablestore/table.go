// Package bigtablestore keeps a table.Table in Google Cloud Bigtable.
//
// A partition is a row. Its key begins with the partition's family and a hash of its
// ID, so that names in sequence lie apart and a family can still be scanned. A row has
// three column families:
//
//	plain     what Write sets. The timestamp is the write's stamp × 1,000: Bigtable keeps
//	          whole milliseconds, and so each stamp, a microsecond, has one of its own.
//	guarded   what Change sets, always at timestamp 0: a new value takes the place of the
//	          old one, whatever the clocks say.
//	version   one cell, a random word that each Change replaces.
//
// The first two keep the latest version of a cell and know no age. Timestamps in plain
// lie millennia ahead; a rule by age would understand none of them.
//
// # Changes
//
// A change reads the cells that it expects, and the row's version. It then writes with
// CheckAndMutateRow, whose predicate is that version: if another change came between, it
// looks again. The predicate does not name the expected cells themselves, since a
// [filter] has 20 KiB and a cell may have 64, and since "all of these equal, all of those
// absent" needs nested conditions, which do not run atomically.
//
// An unknown CheckAndMutateRow may still be under way, and reading the row does not tell:
// nothing says when a lost request arrives. So Settle replaces the version. Whatever was
// sent before it finds another version than it expects, for ever: each version is written
// by one request, which is sent once, so that none comes back.
//
// Versions are forgotten after 30 days, so that rows whose cells were all deleted go too.
// A request would have to be under way for that long to be taken for a new one.
//
// All this needs single-row transactions, and reads that see what was written before:
// both are there only when all nodes are [routed] to one cluster. Check explains what is
// missing.
//
// [filter]: https://cloud.google.com/bigtable/docs/reference/data/rpc/google.bigtable.v2#rowfilter
// [routed]: https://cloud.google.com/bigtable/docs/routing
package bigtablestore

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"cloud.google.com/go/bigtable"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Table is a table in Bigtable.
type Table struct {
	cfg     Config
	client  *bigtable.Client
	rows    *bigtable.Table
	clock   string // a row of this process, for the service's time
	unknown unknownChanges
}

var _ table.Table = (*Table)(nil)

const (
	plain   = "plain"
	guarded = "guarded"
	version = "version"
)

// Open connects to a table that Init has made. It fails if the table can't be used.
func Open(ctx context.Context, cfg Config) (*Table, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	options, err := cfg.options()
	if err != nil {
		return nil, err
	}
	// The client refreshes its credentials under the context it was made with.
	client, err := bigtable.NewClientWithConfig(context.WithoutCancel(ctx), cfg.Project, cfg.Instance,
		bigtable.ClientConfig{AppProfile: cfg.AppProfile, MetricsProvider: bigtable.NoopMetricsProvider{}}, options...)
	if err != nil {
		return nil, fmt.Errorf("connect to Bigtable: %w", err)
	}
	t := &Table{cfg: cfg, client: client, rows: client.Open(cfg.Table), clock: rowKey(table.Key{ID: rand.Text()})}
	// Asking for the time is a transaction on a row: it tells whether all is well.
	if _, err := t.Now(ctx); err != nil {
		return nil, errors.Join(cfg.explain(err), t.Close())
	}
	return t, nil
}

// Close ends the connections.
func (t *Table) Close() error { return t.client.Close() }

// Apart implements table.Table: a row holds both.
func (t *Table) Apart() bool { return false }

// LastStart implements table.Table: Bigtable keeps what it has acknowledged.
func (t *Table) LastStart(context.Context) (uint64, error) { return 0, nil }

// Write implements table.Table.
func (t *Table) Write(ctx context.Context, writes []table.Write) []error {
	ctx, cancel := context.WithTimeout(ctx, t.cfg.Timeout)
	defer cancel()
	keys := make([]string, len(writes))
	mutations := make([]*bigtable.Mutation, len(writes))
	for i, w := range writes {
		if w.Stamp < 0 || w.Stamp > table.MaxStamp {
			return slices.Repeat([]error{fmt.Errorf("write %d: the stamp %d is not from 0 to %d", i, w.Stamp, table.MaxStamp)}, len(writes))
		}
		keys[i], mutations[i] = rowKey(w.Key), bigtable.NewMutation()
		at := bigtable.Timestamp(w.Stamp * 1000)
		for _, c := range w.Cells {
			if w.Delete {
				mutations[i].DeleteTimestampRange(plain, c.Name, 0, at+1000)
			} else {
				mutations[i].Set(plain, c.Name, at, c.Value)
			}
		}
	}
	errs, err := t.rows.ApplyBulk(ctx, keys, mutations)
	if err != nil {
		errs = slices.Repeat([]error{err}, len(writes))
	}
	for i, err := range errs {
		// The client has repeated what it could, so that even a clear refusal may be that of a
		// second attempt.
		if err != nil {
			errs[i] = fmt.Errorf("%w: %w", table.ErrUnknown, failed(ctx, "write to Bigtable", err))
		}
	}
	return errs
}

// Scan implements table.Table. A cursor is the key of the last row.
func (t *Table) Scan(ctx context.Context, family byte, cursor string, limit int) (ids []string, next string, err error) {
	ctx, cancel := context.WithTimeout(ctx, t.cfg.Timeout)
	defer cancel()
	rows := bigtable.PrefixRange(string([]byte{family}))
	if cursor != "" {
		rows = bigtable.NewOpenRange(cursor, string([]byte{family + 1}))
	}
	// One cell without its value, of each row that has more than a version.
	filter := bigtable.ChainFilters(bigtable.FamilyFilter(plain+"|"+guarded), bigtable.CellsPerRowLimitFilter(1), bigtable.StripValueFilter())
	err = t.rows.ReadRows(ctx, rows, func(row bigtable.Row) bool {
		next = row.Key()
		ids = append(ids, idOf(next))
		return true
	}, bigtable.RowFilter(filter), bigtable.LimitRows(int64(limit)))
	if err != nil {
		return nil, "", failed(ctx, "scan Bigtable", err)
	}
	if len(ids) < limit {
		next = ""
	}
	return ids, next, nil
}

// Now implements table.Table. It is the timestamp that the service gives to a cell, and
// never goes back.
func (t *Table) Now(ctx context.Context) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, t.cfg.Timeout)
	defer cancel()
	tick := bigtable.NewReadModifyWrite()
	tick.Increment(version, "clock", 1)
	row, err := t.rows.ApplyReadModifyWrite(ctx, t.clock, tick)
	if err != nil {
		return time.Time{}, failed(ctx, "ask Bigtable for the time", err)
	}
	if len(row[version]) == 0 {
		return time.Time{}, errors.New("ask Bigtable for the time: it answered without a cell")
	}
	return row[version][0].Timestamp.Time(), nil
}

// failed says what failed, and that the context has ended where it has: gRPC's errors
// don't tell errors.Is.
func failed(ctx context.Context, what string, err error) error {
	if ended := ctx.Err(); ended != nil {
		return fmt.Errorf("%s: %w: %w", what, ended, err)
	}
	return fmt.Errorf("%s: %w", what, err)
}

// refused says whether the service has answered that it did not do what it was asked, so
// that an attempt which was not repeated had no effect.
func refused(err error) bool {
	switch status.Code(err) {
	case codes.InvalidArgument, codes.NotFound, codes.PermissionDenied, codes.Unauthenticated, codes.FailedPrecondition, codes.Unimplemented:
		return true
	}
	return false
}
