//go:build integration

package postgres_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/quipudb/quipu/internal/network/faultproxy"
	"github.com/quipudb/quipu/internal/tablestore/postgres"
	"github.com/quipudb/quipu/internal/tablestore/postgres/postgrestest"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/tablestore/table/tabletest"
	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

const waitingForStandby = " from pg_stat_activity where wait_event = 'SyncRep'"

// TestWithoutStandby ends the waits of commits while the standby is down. Other sessions then see those commits,
// but no call may report them as durable.
func TestWithoutStandby(t *testing.T) {
	s := postgrestest.Start(t, 2)
	// Neither setting may weaken a commit.
	s.Exec(t, 1, "alter role postgres set synchronous_commit = off", "alter role postgres set client_min_messages = error")
	db, ctx := postgrestest.Open(t, s.Config(), table.Layout{Shards: 2}), t.Context()
	s.Crash(t, 2)

	for shard, end := range []string{"pg_cancel_backend", "pg_terminate_backend"} {
		wantUnknown := func(name string, call func() error) {
			t.Helper()
			result := make(chan error, 1)
			go func() { result <- call() }()
			poll.Until(t, name+" to return", func() bool {
				s.Exec(t, 1, "select "+end+"(pid)"+waitingForStandby)
				return len(result) > 0
			})
			if err := <-result; !errors.Is(err, table.ErrUnavailable) {
				t.Errorf("%s after %s: got %v, want ErrUnavailable", name, end, err)
			}
		}
		fence, blob := table.Fence{Epoch: 1, Token: table.Token{1}}, table.BlobID{Shard: uint16(shard)}
		wantUnknown("Acquire", func() error { return errorOf(db.Acquire(ctx, shard, 0, fence.Token, nil)) })
		wantUnknown("Update", func() error { return errorOf(db.Update(ctx, shard, fence, table.Update{State: []byte{1}})) })
		if head, err := db.ReadHead(ctx, shard); err != nil || head.Version != 1 {
			t.Fatalf("got the head %+v, %v; the test needs the commits to be visible", head, err)
		}
		wantUnknown("ReadHeadSerial", func() error { return errorOf(db.ReadHeadSerial(ctx, shard)) })
		for _, name := range []string{"PutBlob", "a repeated PutBlob"} {
			wantUnknown(name, func() error { return db.PutBlob(ctx, blob, []byte("blob")) })
		}
	}

	s.FailOver(t, 1)
	var head table.Head
	poll.Until(t, "the driver to find the new primary", func() bool {
		var err error
		head, err = db.ReadHeadSerial(ctx, 0)
		return err == nil
	})
	if head.Epoch != 0 {
		t.Errorf("got the head %+v; the test needs the failover to lose the commits", head)
	}
}

func errorOf(_ any, err error) error { return err }

// TestRetriesLeaveNoBackends gives up on many commits that wait for the standby.
func TestRetriesLeaveNoBackends(t *testing.T) {
	s := postgrestest.Start(t, 2)
	db := postgrestest.Open(t, s.Config(), table.Layout{Shards: 1})
	s.Crash(t, 2)
	var callers sync.WaitGroup
	for caller := range uint64(8) {
		callers.Go(func() {
			for i := range uint64(15) {
				ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
				if db.PutBlob(ctx, table.BlobID{Epoch: caller, Number: i}, []byte("blob")) == nil {
					t.Error("a commit succeeded without the standby")
				}
				cancel()
			}
		})
	}
	callers.Wait()
	poll.Until(t, "the abandoned backends to end", func() bool {
		return s.Exec(t, 1, "select from pg_stat_activity where application_name = 'quipu'") <= postgres.MaxConns &&
			s.Exec(t, 1, "select"+waitingForStandby) == 0
	})
}

// TestLostCancellation gives up on a statement that ignores the first request to cancel it, as a backend does that has
// not begun the statement yet. Its commit then waits for the standby.
func TestLostCancellation(t *testing.T) {
	s := postgrestest.Start(t, 2)
	cfg := s.Config()
	db := postgrestest.Open(t, cfg, table.Layout{Shards: 1})
	// The server signals both the backend and its process group, so one request can interrupt it twice.
	s.Exec(t, 1, `create function ignore_cancel() returns trigger language plpgsql as $$ begin
		begin perform pg_sleep(600); exception when query_canceled then null; end;
		begin perform pg_sleep(0.1); exception when query_canceled then null; end;
		return null;
	end $$`)
	s.Exec(t, 1, "create trigger ignore_cancel after insert on "+cfg.Schema+".blobs execute function ignore_cancel()")
	s.Crash(t, 2)
	ctx, cancel := context.WithCancel(t.Context())
	var caller sync.WaitGroup
	caller.Go(func() { db.PutBlob(ctx, table.BlobID{}, []byte("blob")) })
	conn, pid := s.Connect(t, 1), 0
	poll.UntilNoError(t, "the statement to begin", func() error {
		return conn.QueryRow(t.Context(), "select pid from pg_stat_activity where wait_event = 'PgSleep'").Scan(&pid)
	})
	cancel()
	caller.Wait()
	poll.Until(t, "the abandoned backend to end", func() bool {
		return s.Exec(t, 1, fmt.Sprint("select from pg_stat_activity where pid = ", pid)) == 0
	})
}

// TestOrphanedBackend takes over the shard of a node that has vanished between an update and its commit.
func TestOrphanedBackend(t *testing.T) {
	s, ctx := postgrestest.Shared(t), t.Context()
	cfg := s.Config()
	cfg.Timeout = 5 * time.Second
	db := postgrestest.Open(t, cfg, table.Layout{Shards: 2})
	lockHead := func(application, shard string) *pgconn.Pipeline {
		conn := s.Connect(t, 1)
		must(t, errorOf(conn.Exec(ctx, "set application_name = "+application)))
		pipeline := conn.PgConn().StartPipeline(ctx)
		pipeline.SendQueryParams("update "+cfg.Schema+".heads set epoch = 7 where shard = "+shard, nil, nil, nil, nil)
		pipeline.SendFlushRequest()
		must(t, pipeline.Flush())
		must(t, errorOf(pipeline.GetResults()))
		return pipeline
	}
	administrator := lockHead("psql", "1")
	lockHead("quipu", "0")

	poll.Until(t, "the takeover", func() bool {
		acquired, _ := db.Acquire(ctx, 0, 0, table.Token{1}, nil)
		return acquired
	})
	must(t, administrator.Sync())
	must(t, administrator.Close())
}

// TestStandbyServesNothing connects to a standby directly, and through a pooler whose primary has become one.
func TestStandbyServesNothing(t *testing.T) {
	s := postgrestest.Start(t, 2)
	cfg := s.Config()
	cfg.URL = s.URLAt(startPgBouncer(t, s))
	db, ctx := postgrestest.Open(t, cfg, table.Layout{Shards: 1}), t.Context()
	must(t, errorOf(db.ReadHead(ctx, 0)))
	must(t, errorOf(db.ReadSlots(ctx, 0, 0, 1)))
	must(t, errorOf(db.Now(ctx)))

	s.FailOver(t, 1)
	for name, read := range map[string]func() error{
		"ReadHead":       func() error { return errorOf(db.ReadHead(ctx, 0)) },
		"ReadBlob":       func() error { return errorOf(db.ReadBlob(ctx, table.BlobID{}, 0, 1)) },
		"ReadHeartbeats": func() error { return errorOf(db.ReadHeartbeats(ctx)) },
	} {
		if err := read(); !errors.Is(err, table.ErrUnavailable) {
			t.Errorf("%s on a standby: got %v, want ErrUnavailable", name, err)
		}
	}
	cfg.URL = s.URLAt(s.Endpoints[0]) + "&target_session_attrs=any"
	_, err := postgres.Open(ctx, cfg)
	tabletest.WantError(t, "Open on a standby", err, "read only")
}

// TestHungHost checks that the driver leaves a host that stops answering.
func TestHungHost(t *testing.T) {
	s := postgrestest.Shared(t)
	cfg, proxies := s.Config(), testserver.NewProxies(t, s.Endpoints)
	must(t, postgres.Init(t.Context(), cfg, table.Layout{Shards: 1}))
	cfg.URL, cfg.Timeout = s.URLAt(proxies.Endpoints[0], s.Endpoints[0]), time.Second
	var db table.Table
	poll.Until(t, "a connection", func() bool {
		var err error
		db, err = postgres.Open(t.Context(), cfg)
		return err == nil
	})
	defer db.Close()
	proxies.Set(faultproxy.Stalled)
	poll.Until(t, "a read at the second host", func() bool { return errorOf(db.ReadHead(t.Context(), 0)) == nil })
}

func TestReadOnlyDatabase(t *testing.T) {
	s := postgrestest.Start(t, 1)
	db := postgrestest.Open(t, s.Config(), table.Layout{Shards: 1})
	write := func() error { return errorOf(db.ReadHeadSerial(t.Context(), 0)) }
	s.Exec(t, 1, "alter system set default_transaction_read_only = on", "select pg_reload_conf()")
	var err error
	poll.Until(t, "a write to fail", func() bool {
		err = write()
		return err != nil
	})
	tabletest.WantError(t, "a write", err, "only")
	if !errors.Is(err, table.ErrUnavailable) {
		t.Errorf("got %v, want ErrUnavailable", err)
	}
	s.Exec(t, 1, "alter system reset default_transaction_read_only", "select pg_reload_conf()")
	poll.Until(t, "a write to succeed", func() bool { return write() == nil })
}
