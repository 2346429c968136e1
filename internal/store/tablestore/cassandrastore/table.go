// Package cassandrastore keeps the cells of package table in Apache Cassandra (4.0 or
// later). The store above, tablestore, knows nothing of it; cmd and node open it.
//
// Plain cells are rows written at a quorum with the caller's stamps. Guarded cells lie
// in a table of their own and change by one conditional batch ("lightweight
// transaction") in their partition. docs/decisions/0007-cassandra-schema.md says why the
// tables are as they are.
//
// No request that changes anything is repeated by the driver below or by this package,
// unless it is sure to have had no effect.
package cassandrastore

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

var _ table.Table = (*Table)(nil)

// Table is a keyspace that Init has prepared.
type Table struct {
	session     *gocql.Session
	cql         statements
	serial, one gocql.Consistency
	settled     changeSet
	fences      fences
	starts      starts
}

// Open connects to a keyspace. It fails if Init has not prepared it for this version of
// Quipu and this consistency.
func Open(ctx context.Context, cfg Config) (table.Table, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	session, err := cfg.connect(ctx)
	if err != nil {
		return nil, fmt.Errorf("connect to Cassandra at %v (quipu store check tells more): %w", cfg.Hosts, err)
	}
	if err := verifySchema(ctx, session, cfg); err != nil {
		session.Close()
		return nil, fmt.Errorf("open keyspace %s in Cassandra: %w", cfg.Keyspace, err)
	}
	return newTable(session, cfg), nil
}

func newTable(session *gocql.Session, cfg Config) *Table {
	_, serial, one := cfg.levels()
	return &Table{session: session, cql: newStatements(cfg), serial: serial, one: one, starts: starts{generations: make(map[string]int)}}
}

// Close ends all connections. Calls under way fail.
func (t *Table) Close() error {
	t.session.Close()
	return nil
}

// Apart implements table.Table: they lie in two tables.
func (t *Table) Apart() bool { return true }

// Now is the time of the server that answers. Those of a cluster differ a little: Check
// tells if it is more.
func (t *Table) Now(ctx context.Context) (time.Time, error) {
	var now time.Time
	err := t.session.Query("SELECT toTimestamp(now()) FROM system.local").Consistency(t.one).ScanContext(ctx, &now)
	if err != nil {
		return time.Time{}, fmt.Errorf("ask Cassandra for the time: %w", err)
	}
	return now, nil
}

// partition is the key's column: the family's byte, then the id.
func partition(k table.Key) []byte {
	return append([]byte{k.Family}, k.ID...)
}

// requests is how many requests one call has under way at most.
const requests = 64

// each runs do for 0 … n−1, some side by side, and returns when all are done. The caller's
// goroutine does its part: to wake another one, and to grow its stack, costs about as much
// as a request.
func each(n int, do func(i int)) {
	var next atomic.Int64
	work := func() {
		for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
			do(i)
		}
	}
	var wg sync.WaitGroup
	for range min(n, requests) - 1 {
		wg.Go(work)
	}
	work()
	wg.Wait()
}
