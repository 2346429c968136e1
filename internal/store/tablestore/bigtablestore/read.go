package bigtablestore

import (
	"context"
	"slices"

	"cloud.google.com/go/bigtable"
	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

const (
	// rowsPerRead keeps the keys of a request below 1 MiB, the service's limit.
	rowsPerRead = 500
	// readsAtOnce bounds the requests that one Read has under way.
	readsAtOnce = 8
)

// Read implements table.Table. All rows of a request go through one filter. So reads of
// the same cells in many rows go together, and so do those of many single cells in one row.
func (t *Table) Read(ctx context.Context, reads []table.Read) ([]table.Content, error) {
	ctx, cancel := context.WithTimeout(ctx, t.cfg.Timeout)
	defer cancel()
	singles := make(map[string][]int) // reads of single cells, by row
	for i, r := range reads {
		if r.To == r.From+"\x00" {
			key := rowKey(r.Key)
			singles[key] = append(singles[key], i)
		}
	}
	type cells struct {
		from, to string
		limit    int
	}
	places := make(map[cells]map[string][]int) // which reads want a row
	for i, r := range reads {
		c, key := cells{r.From, r.To, r.Limit}, rowKey(r.Key)
		if r.To == r.From+"\x00" && len(singles[key]) > 1 {
			continue
		}
		if places[c] == nil {
			places[c] = make(map[string][]int)
		}
		places[c][key] = append(places[c][key], i)
	}

	contents, errs := make([]table.Content, len(reads)), make(table.ReadErrors, len(reads))
	var requests errgroup.Group // each goes on if another fails
	requests.SetLimit(readsAtOnce)
	for c, rows := range places {
		keys := make([]string, 0, len(rows))
		for key := range rows {
			keys = append(keys, key)
		}
		filter := bigtable.RowFilter(bigtable.InterleaveFilters(
			latest(plain, c.from, c.to, c.limit), latest(guarded, c.from, c.to, c.limit)))
		for some := range slices.Chunk(keys, rowsPerRead) {
			requests.Go(func() error {
				came := make(map[string]bool)
				err := t.rows.ReadRows(ctx, bigtable.RowList(some), func(row bigtable.Row) bool {
					came[row.Key()] = true
					for _, i := range rows[row.Key()] {
						contents[i] = table.Content{Plain: decode(row, plain), Guarded: decode(row, guarded)}
					}
					return true
				}, filter)
				for _, key := range some {
					if err == nil || came[key] {
						continue // or it is not there
					}
					for _, i := range rows[key] {
						errs[i] = err
					}
				}
				return err
			})
		}
	}
	for key, at := range singles {
		if len(at) > 1 {
			requests.Go(func() error {
				err := t.readSingles(ctx, key, reads, at, contents)
				for _, i := range at {
					errs[i] = err
				}
				return err
			})
		}
	}
	if requests.Wait() == nil {
		return contents, nil
	}
	for i, err := range errs {
		if err != nil {
			errs[i] = failed(ctx, "read from Bigtable", err)
		}
	}
	return contents, errs
}

// readSingles carries out the reads that at lists, each of a single cell of one row.
func (t *Table) readSingles(ctx context.Context, key string, reads []table.Read, at []int, contents []table.Content) error {
	names := make([]string, len(at))
	for n, i := range at {
		names[n] = reads[i].From
	}
	for len(at) > 0 {
		filters, n := cellsNamed(names, plain, guarded)
		row, err := t.rows.ReadRow(ctx, key, bigtable.RowFilter(bigtable.ChainFilters(bigtable.InterleaveFilters(filters...), bigtable.LatestNFilter(1))))
		if err != nil {
			return err
		}
		asked := make(map[string][]int, n)
		for k, i := range at[:n] {
			asked[names[k]] = append(asked[names[k]], i)
		}
		for _, c := range decode(row, plain) {
			for _, i := range asked[c.Name] {
				contents[i].Plain = []table.Cell{c}
			}
		}
		for _, c := range decode(row, guarded) {
			for _, i := range asked[c.Name] {
				contents[i].Guarded = []table.Cell{c}
			}
		}
		at, names = at[n:], names[n:]
	}
	return nil
}
