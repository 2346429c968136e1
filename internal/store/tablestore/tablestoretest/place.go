package tablestoretest

import (
	"context"
	"strings"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// In returns a part of a database that is empty until something is written there by
// that name: what has it in common with other parts is only its speed.
func In(place string, t table.Table) table.Table { return &part{t, place + "\x00"} }

// part is a table whose partitions all begin with a prefix.
type part struct {
	table.Table
	prefix string
}

func (p *part) key(k table.Key) table.Key { return table.Key{Family: k.Family, ID: p.prefix + k.ID} }

func (p *part) Write(ctx context.Context, writes []table.Write) []error {
	inside := make([]table.Write, len(writes))
	for i, w := range writes {
		w.Key = p.key(w.Key)
		inside[i] = w
	}
	return p.Table.Write(ctx, inside)
}

func (p *part) Read(ctx context.Context, reads []table.Read) ([]table.Content, error) {
	inside := make([]table.Read, len(reads))
	for i, r := range reads {
		r.Key = p.key(r.Key)
		inside[i] = r
	}
	return p.Table.Read(ctx, inside)
}

func (p *part) Change(ctx context.Context, c table.Change) (bool, error) {
	c.Key = p.key(c.Key)
	return p.Table.Change(ctx, c)
}

func (p *part) Settle(ctx context.Context, r table.Read) ([]table.Cell, error) {
	r.Key = p.key(r.Key)
	return p.Table.Settle(ctx, r)
}

// Scan asks for many at a time, since few of the database's partitions may lie in this part,
// and for fewer when more do than the caller wants.
func (p *part) Scan(ctx context.Context, family byte, cursor string, limit int) ([]string, string, error) {
	for size := max(limit, table.MaxWrite); ; size = max(limit, size/8) {
		all, next, err := p.Table.Scan(ctx, family, cursor, size)
		var ids []string
		for _, id := range all {
			if inside, ok := strings.CutPrefix(id, p.prefix); ok {
				ids = append(ids, inside)
			}
		}
		if err != nil || len(ids) <= limit || size == limit {
			return ids, next, err
		}
	}
}
