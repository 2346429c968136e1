package cassandrastore

import (
	"bytes"
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"

	gocql "github.com/apache/cassandra-gocql-driver/v2"
)

// looked is how many partitions, of all families, one Scan goes through at most.
const looked = 10_000

// place is a partition's place in Cassandra's order: its token, then its key. As a
// cursor it says which was the last one.
type place struct {
	token int64
	key   []byte
}

func (p place) compare(q place) int {
	return cmp.Or(cmp.Compare(p.token, q.token), bytes.Compare(p.key, q.key))
}

func (p place) String() string { return fmt.Sprintf("%d/%x", p.token, p.key) }

func parsePlace(cursor string) (place, error) {
	token, key, _ := strings.Cut(cursor, "/")
	n, err := strconv.ParseInt(token, 10, 64)
	if err != nil {
		return place{}, fmt.Errorf("cursor %q: %w", cursor, err)
	}
	k, err := hex.DecodeString(key)
	if err != nil {
		return place{}, fmt.Errorf("cursor %q: %w", cursor, err)
	}
	return place{n, k}, nil
}

// partitions goes through a table's partitions in order.
type partitions struct {
	rows *gocql.Iter
	at   place
	done bool
}

func (t *Table) partitions(ctx context.Context, from string, after *place) *partitions {
	text, args := "SELECT DISTINCT key, token(key) FROM "+from, []any(nil)
	if after != nil {
		// Keys of the same token are possible, if only by intent.
		text, args = text+" WHERE token(key) >= ?", []any{after.token}
	}
	p := &partitions{rows: t.session.Query(text, args...).PageSize(1000).IterContext(ctx)}
	p.next()
	for after != nil && !p.done && p.at.compare(*after) <= 0 {
		p.next()
	}
	return p
}

func (p *partitions) next() {
	p.at.key = nil // the last one may be kept
	p.done = !p.rows.Scan(&p.at.key, &p.at.token)
}

// Scan implements table.Table. It goes through the partitions of all families that lie with
// this one, and returns fewer than limit, or none, if there are few of this family among them.
func (t *Table) Scan(ctx context.Context, family byte, cursor string, limit int) (ids []string, next string, err error) {
	var after *place
	if cursor != "" {
		p, err := parsePlace(cursor)
		if err != nil {
			return nil, "", err
		}
		after = &p
	}
	plain, guarded := t.partitions(ctx, t.cql.plainOf(family).table, after), t.partitions(ctx, t.cql.guarded, after)
	for n := 0; !plain.done || !guarded.done; n++ {
		if len(ids) >= limit || n >= looked {
			next = after.String()
			break
		}
		var at place
		switch {
		case guarded.done:
			at = plain.at
		case plain.done || guarded.at.compare(plain.at) < 0:
			at = guarded.at
		default:
			at = plain.at
		}
		for _, p := range []*partitions{plain, guarded} {
			if !p.done && p.at.compare(at) == 0 {
				p.next()
			}
		}
		if at.key[0] == family {
			ids = append(ids, string(at.key[1:]))
		}
		after = &at
	}
	for _, p := range []*partitions{plain, guarded} {
		if closeErr := p.rows.Close(); closeErr != nil {
			err = closeErr
		}
	}
	if err != nil {
		return nil, "", fmt.Errorf("scan Cassandra's partitions: %w", err)
	}
	return ids, next, nil
}
