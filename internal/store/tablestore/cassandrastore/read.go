package cassandrastore

import (
	"context"
	"fmt"
	"slices"

	gocql "github.com/apache/cassandra-gocql-driver/v2"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// together is how many partitions one request reads. The server reads each by itself,
// but it costs far less than a request each: of its processors a read among 10 took 13 µs,
// among 50 9 µs, among 220 5 µs.
const together = 250

// span is what reads must have in common to be one request.
type span struct {
	from, to       string
	limit          int
	guarded, plain bool // alone
	log            bool // plain cells of table.LogFamily, which lie elsewhere
}

// group are partitions that are read by one request, with the numbers of the reads that
// asked for each.
type group struct {
	span
	keys  [][]byte
	reads map[string][]int
}

func groups(reads []table.Read) []*group {
	var all []*group
	open := make(map[span]*group)
	for i, r := range reads {
		s := span{r.From, r.To, r.Limit, r.Guarded, r.Plain, !r.Guarded && r.Key.Family == table.LogFamily}
		key := partition(r.Key)
		g := open[s]
		if g == nil || len(g.keys) == together && g.reads[string(key)] == nil {
			g = &group{span: s, reads: make(map[string][]int)}
			open[s] = g
			all = append(all, g)
		}
		if g.reads[string(key)] == nil {
			g.keys = append(g.keys, key)
		}
		g.reads[string(key)] = append(g.reads[string(key)], i)
	}
	return all
}

// query asks for a group's cells in one of the two tables.
func (t *Table) query(columns, from string, g *group) *gocql.Query {
	text := "SELECT " + columns + " FROM " + from + " WHERE key "
	args := make([]any, 0, 4)
	if len(g.keys) == 1 {
		text += "= ?" // the driver sends it to a replica
		args = append(args, g.keys[0])
	} else {
		text += "IN ?"
		args = append(args, g.keys)
	}
	if g.from != "" {
		text += " AND name >= ?"
		args = append(args, []byte(g.from))
	}
	if g.to != "" {
		text += " AND name < ?"
		args = append(args, []byte(g.to))
	}
	if g.limit > 0 {
		text += " PER PARTITION LIMIT ?"
		args = append(args, g.limit)
	}
	return t.session.Query(text, args...)
}

// Read implements table.Table. Plain and guarded cells are read side by side, so they
// are not of one moment. Where a request for many partitions fails, each is asked for alone:
// the replicas of one may be away, and not those of the others.
func (t *Table) Read(ctx context.Context, reads []table.Read) ([]table.Content, error) {
	contents := make([]table.Content, len(reads))
	errs := make(table.ReadErrors, len(reads))
	failed := t.readGroups(ctx, groups(reads), contents, errs)
	var alone []*group
	for _, g := range failed {
		if len(g.keys) > 1 && ctx.Err() == nil {
			alone = append(alone, g.split()...)
		}
	}
	for _, g := range alone {
		for _, read := range g.reads[string(g.keys[0])] {
			contents[read], errs[read] = table.Content{}, nil
		}
	}
	t.readGroups(ctx, alone, contents, errs)
	if slices.ContainsFunc(errs, func(err error) bool { return err != nil }) {
		return contents, errs
	}
	return contents, nil
}

// readGroups reads groups side by side, and returns those that failed.
func (t *Table) readGroups(ctx context.Context, all []*group, contents []table.Content, errs table.ReadErrors) (failed []*group) {
	type request struct {
		*group
		ofGuarded bool
		err       error
	}
	asked := make([]request, 0, 2*len(all))
	for _, g := range all {
		if !g.plain {
			asked = append(asked, request{group: g, ofGuarded: true})
		}
		if !g.guarded {
			asked = append(asked, request{group: g})
		}
	}
	each(len(asked), func(i int) {
		if r := &asked[i]; r.ofGuarded {
			r.err = t.readGuarded(ctx, r.group, func(read int, cells []table.Cell) { contents[read].Guarded = cells })
		} else {
			r.err = t.readPlain(ctx, r.group, contents)
		}
	})
	for _, r := range asked {
		if r.err == nil {
			continue
		}
		if len(failed) == 0 || failed[len(failed)-1] != r.group {
			failed = append(failed, r.group)
		}
		for _, of := range r.reads {
			for _, read := range of {
				errs[read] = r.err
			}
		}
	}
	return failed
}

// split returns a group for each partition.
func (g *group) split() []*group {
	all := make([]*group, len(g.keys))
	for i, key := range g.keys {
		all[i] = &group{span: g.span, keys: [][]byte{key}, reads: map[string][]int{string(key): g.reads[string(key)]}}
	}
	return all
}

func (t *Table) readPlain(ctx context.Context, g *group, contents []table.Content) error {
	rows := t.query("key, name, value, writetime(value)", t.cql.plainOf(g.keys[0][0]).table, g).IterContext(ctx)
	var key, name []byte
	var value column
	var stamp int64
	for rows.Scan(&key, &name, &value, &stamp) {
		for _, read := range g.reads[string(key)] {
			contents[read].Plain = append(contents[read].Plain, table.Cell{Name: string(name), Value: value.bytes, Stamp: stamp})
		}
	}
	if err := rows.Close(); err != nil {
		return fmt.Errorf("read from Cassandra: %w", err)
	}
	return nil
}

// column is a blob that may be null, which is not the same as empty.
type column struct{ bytes []byte }

// UnmarshalCQL implements gocql.Unmarshaler.
func (c *column) UnmarshalCQL(_ gocql.TypeInfo, data []byte) error {
	c.bytes = nil
	if data != nil {
		c.bytes = append(make([]byte, 0, len(data)), data...) // ours to keep
	}
	return nil
}
