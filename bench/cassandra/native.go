package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"
	"golang.org/x/sync/errgroup"
)

// nativeLoad adds to Cassandra's own counters, with one statement per add.
type nativeLoad struct {
	session *gocql.Session
	table   string
	acked   atomic.Int64
}

func newNativeLoad(ctx context.Context, session *gocql.Session, keyspace string) (*nativeLoad, error) {
	l := &nativeLoad{session: session, table: keyspace + ".counters"}
	for _, statement := range []string{
		"CREATE KEYSPACE " + keyspace + " WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
		"CREATE TABLE " + l.table + " (name text PRIMARY KEY, value counter)",
	} {
		if err := session.Query(statement).ExecContext(ctx); err != nil {
			return nil, err
		}
	}
	return l, nil
}

func (l *nativeLoad) run(ctx context.Context, length time.Duration) (acked int64, err error) {
	before, end := l.acked.Load(), time.Now().Add(length)
	statement := "UPDATE " + l.table + " SET value = value + 1 WHERE name = ?"
	group, ctx := errgroup.WithContext(ctx)
	for range inFlight {
		group.Go(func() error {
			for time.Now().Before(end) {
				name := string(appendName(nil, rand.IntN(hotCounters)))
				if err := l.session.Query(statement, name).ExecContext(ctx); err != nil {
					return err
				}
				l.acked.Add(1)
			}
			return nil
		})
	}
	err = group.Wait()
	return l.acked.Load() - before, err
}

func (l *nativeLoad) verify(ctx context.Context) error {
	var sum int64
	if err := l.session.Query("SELECT sum(value) FROM "+l.table).ScanContext(ctx, &sum); err != nil {
		return err
	}
	if acked := l.acked.Load(); sum != acked {
		return fmt.Errorf("the counters add up to %d, but %d adds were acknowledged", sum, acked)
	}
	return nil
}
