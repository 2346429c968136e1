package postgres

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/quipudb/quipu/internal/tablestore/table"
)

// pool is a fixed number of connections, on which each statement runs as its own transaction.
type pool struct {
	conns *pgxpool.Pool
	cfg   Config
	// timedOut makes the next statement look for an orphaned backend; see endOrphans.
	timedOut atomic.Bool
	// strictIsolation is set once a statement has run above READ COMMITTED, which can be the role's default. A takeover
	// would then fail with 40001 instead of waiting for a commit. Only BEGIN can set the level, because PgBouncer rejects
	// it as a startup parameter. Other roles do not pay for the two extra statements.
	strictIsolation atomic.Bool
}

// newPools returns a pool of each size. They connect on demand.
func newPools(cfg Config, sizes ...int32) (pools []*pool, err error) {
	parsed, err := cfg.parse()
	if err != nil {
		return nil, err
	}
	cfg.origin = originOf(parsed.ConnConfig)
	parsed.BeforeConnect = cfg.refresh
	for _, size := range sizes {
		settings := parsed.Copy()
		settings.MaxConns, settings.MinConns, settings.MinIdleConns = size, 0, 0
		conns, err := pgxpool.NewWithConfig(context.Background(), settings)
		if err != nil {
			closePools(pools...)
			return nil, err
		}
		pools = append(pools, &pool{conns: conns, cfg: cfg})
	}
	return pools, nil
}

// prelude starts each transaction. It overrides the role's and the database's settings for that transaction only:
//
//   - The commit waits for the disk, and for the disk of a synchronous standby. remote_apply does that too.
//   - Warnings reach the client; see recordWarning.
//   - A backend whose client has died does not wait for a lock forever, which would use up max_connections.
const prelude = `select pg_is_in_recovery(), current_setting('transaction_isolation') <> 'read committed',
	set_config('synchronous_commit',
		case current_setting('synchronous_commit') when 'remote_apply' then 'remote_apply' else 'on' end, true),
	set_config('client_min_messages', 'warning', true),
	set_config('lock_timeout', $1, true)`

// endOrphans ends the backends of nodes that have vanished between a statement and its commit. Such a backend keeps
// its row locks, so no node could take its shard over until TCP gives up, which takes hours. No timeout of
// PostgreSQL 15 applies to it. If its node is only slow, that node gets an unknown outcome.
const endOrphans = `select pg_terminate_backend(pid) from pg_stat_activity as backend
where wait_event = 'ClientRead' and backend_xid is not null and xact_start < now() - $1::interval
	and datname = current_database() and usename = current_user and application_name = current_setting('application_name')
	and exists (select from pg_locks join pg_class on pg_class.oid = relation
		where pid = backend.pid and relnamespace = to_regnamespace($2))`

// errInRecovery means that a connection leads to a standby, as it can through a proxy after a failover.
// A standby's old head would confirm the fence of a former owner, and its missing blob would stop a shard.
var errInRecovery = errors.New("the server is a standby")

// statement is one SQL statement, in which "$schema" stands for the schema.
type statement struct {
	sql  string
	args []any
	// bytes is roughly how much the statement sends or receives.
	bytes int
	// If scan is not nil, each row of the result is read into it, and then passed to onRow, unless that is nil.
	scan  []any
	onRow func()
}

// minBytesPerSecond is the throughput that the timeout of a large statement allows for.
const minBytesPerSecond = 1 << 20

// run runs s in one round trip, and returns the number of rows that it selected or changed.
func (p *pool) run(ctx context.Context, s statement) (rows int64, err error) {
	conn, err := p.conns.Acquire(ctx)
	if err != nil {
		return 0, classify(err)
	}
	timeout := p.cfg.Timeout + time.Duration(s.bytes)*time.Second/minBytesPerSecond
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	var batch pgx.Batch
	explicit := p.strictIsolation.Load()
	if explicit {
		batch.Queue("begin isolation level read committed")
	}
	queuePrelude(&batch, timeout, func() { p.strictIsolation.Store(true) })
	if p.timedOut.Swap(false) {
		batch.Queue(endOrphans, p.cfg.Timeout, p.cfg.Schema)
	}
	batch.Queue(p.cfg.qualify(s.sql), s.args...).Query(func(result pgx.Rows) error {
		tag, err := pgx.ForEachRow(result, s.scan, func() error {
			if s.onRow != nil {
				s.onRow()
			}
			return nil
		})
		rows = tag.RowsAffected()
		return err
	})
	if explicit {
		batch.Queue("commit") // after an error, the pool closes the connection, which rolls back
	}
	err = withoutWarning(conn.Conn(), func() error { return conn.SendBatch(limited, &batch).Close() })

	if ctx.Err() == nil && (conn.Conn().IsClosed() || errors.Is(err, errInRecovery) || hasCode(err, codeReadOnly)) {
		p.conns.Reset() // the other connections probably lead to the same server, and new ones may find a better one
	}
	release(conn)
	if errors.Is(err, context.DeadlineExceeded) || hasCode(err, codeLockTimeout) {
		p.timedOut.Store(true)
	}
	return rows, classify(err)
}

// queuePrelude queues the prelude. It calls onStrictIsolation if the transaction is above READ COMMITTED.
func queuePrelude(batch *pgx.Batch, timeout time.Duration, onStrictIsolation func()) {
	batch.Queue(prelude, strconv.FormatInt(timeout.Milliseconds(), 10)).QueryRow(func(row pgx.Row) error {
		var inRecovery, strict bool
		err := row.Scan(&inRecovery, &strict, nil, nil, nil)
		if strict {
			onStrictIsolation()
		}
		if inRecovery {
			return errInRecovery
		}
		return err
	})
}

// cleanupWait is how long the driver waits for the server to end an abandoned connection.
const cleanupWait = time.Second

// cancelAgainAfter is the first pause between requests to cancel an abandoned statement.
const cancelAgainAfter = 250 * time.Millisecond

// release returns conn to its pool.
//
// When a statement is abandoned, pgx asks the server to cancel it. The connection counts against the pool until then,
// so that retries do not pile up backends. But an unreachable server must not keep the pool from trying the next host.
func release(conn *pgxpool.Conn) {
	if !conn.Conn().IsClosed() {
		conn.Release()
		return
	}
	go func() {
		pgConn := conn.Conn().PgConn()
		go keepCanceling(pgConn)
		select {
		case <-pgConn.CleanupDone():
		case <-time.After(cleanupWait):
		}
		conn.Hijack()
	}()
}

// keepCanceling asks the server to cancel an abandoned statement until its backend has ended, or pgx has given up.
//
// A busy backend ignores a request that arrives before it has begun the statement. If the standby is down, it would
// then wait at the commit until the standby returns, and use up one of max_connections.
func keepCanceling(conn *pgconn.PgConn) {
	for pause := cancelAgainAfter; ; pause *= 2 {
		select {
		case <-conn.CleanupDone():
			return
		case <-time.After(pause):
		}
		ctx, cancel := context.WithTimeout(context.Background(), cleanupWait)
		_ = conn.CancelRequest(ctx) // the server may be unreachable
		cancel()
	}
}

// closePools closes the pools, without waiting long for an unreachable server.
func closePools(pools ...*pool) {
	closed := make(chan struct{})
	go func() {
		for _, p := range pools {
			p.conns.Close()
		}
		close(closed)
	}()
	select {
	case <-closed:
	case <-time.After(cleanupWait):
	}
}

const warningKey = "warning"

// harmlessRoutines are the server's functions that warn that transaction IDs are running out, and that a backend to
// be ended has already gone.
var harmlessRoutines = []string{"GetNewTransactionId", "pg_signal_backend"}

// recordWarning notes a warning on its connection. If the wait for the standby is canceled, PostgreSQL reports the
// commit as successful, and only warns that the standby may lack it. The text is translated, so any warning counts,
// except for those of harmlessRoutines.
func recordWarning(conn *pgconn.PgConn, notice *pgconn.Notice) {
	if notice.SeverityUnlocalized == "WARNING" && !slices.Contains(harmlessRoutines, notice.Routine) {
		conn.CustomData()[warningKey] = notice.Message
	}
}

// withoutWarning runs a transaction on conn, and fails if the server sends a warning.
func withoutWarning(conn *pgx.Conn, transaction func() error) error {
	data := conn.PgConn().CustomData()
	delete(data, warningKey)
	err := transaction()
	if warning, warned := data[warningKey]; warned && err == nil {
		return fmt.Errorf("the standby may lack the commit, because the server warned: %s", warning)
	}
	return err
}

// Error codes, and classes of them; see https://www.postgresql.org/docs/current/errcodes-appendix.html.
const (
	codeReadOnly       = "25006"
	codeLockTimeout    = "55P03"
	codeDenied         = "42501"
	codeUndefinedTable = "42P01"
	codeDuplicateTable = "42P07"

	classUnsupported   = "0A"
	classAuthorization = "28"
	classDatabaseName  = "3D"
	classSchemaOrGrant = "42"
)

// hasCode reports whether the server has sent an error whose code starts with one of the prefixes.
func hasCode(err error, prefixes ...string) bool {
	serverErr, ok := errors.AsType[*pgconn.PgError](err)
	matches := func(prefix string) bool { return strings.HasPrefix(serverErr.Code, prefix) }
	return ok && slices.ContainsFunc(prefixes, matches)
}

// classify makes err match table.ErrUnavailable, unless it needs a change of the credentials or the schema.
func classify(err error) error {
	if err == nil {
		return nil
	}
	_, cannotConnect := errors.AsType[*pgconn.ConnectError](err)
	if errors.Is(err, context.DeadlineExceeded) && !cannotConnect {
		err = fmt.Errorf("no answer; the server may be waiting for its synchronous standby, or for a lock: %w", err)
	}
	err = fmt.Errorf("PostgreSQL: %w", err)
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	if untrusted || hasCode(err, classAuthorization, classDatabaseName, classSchemaOrGrant) {
		return err
	}
	return table.Unavailable(err)
}
