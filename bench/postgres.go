package main

import (
	"context"
	"crypto/rand"
	"database/sql"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/lib/pq"

	h "github.com/quipudb/quipu/bench/internal/harness"
)

// jobSchema holds the tables of all jobs. Free space in the pages of totals lets an update skip the index.
const jobSchema = `
	CREATE TABLE requests (id uuid PRIMARY KEY);
	CREATE TABLE totals (customer text PRIMARY KEY, value bigint) WITH (fillfactor = 70);
	CREATE TABLE events (id uuid PRIMARY KEY, customer text, time timestamptz DEFAULT now(), value bigint DEFAULT 1);
	CREATE INDEX ON events (customer, time);

	CREATE FUNCTION consume(request uuid, quota text, maximum bigint) RETURNS boolean LANGUAGE plpgsql AS $$
	BEGIN
		INSERT INTO requests VALUES (request) ON CONFLICT DO NOTHING;
		IF NOT FOUND THEN RETURN true; END IF;
		INSERT INTO totals VALUES (quota, 1)
			ON CONFLICT (customer) DO UPDATE SET value = totals.value + 1 WHERE totals.value < maximum;
		IF FOUND THEN RETURN true; END IF;
		DELETE FROM requests WHERE id = request;
		RETURN false;
	END $$`

// jobStatements implements the jobs. The parameters are a request ID and a customer, or an array of each. A batch
// locks its customers in order, to avoid deadlocks.
var jobStatements = map[h.Kind]struct{ single, batch string }{
	h.Adds: {
		single: `WITH new AS (INSERT INTO requests VALUES ($1) ON CONFLICT DO NOTHING RETURNING id)
			INSERT INTO totals SELECT $2, 1 FROM new
			ON CONFLICT (customer) DO UPDATE SET value = totals.value + 1 RETURNING value`,
		batch: `WITH new AS (INSERT INTO requests SELECT unnest($1::uuid[]) ON CONFLICT DO NOTHING RETURNING id)
			INSERT INTO totals
			SELECT customer, count(*) FROM unnest($1, $2::text[]) AS batch (id, customer) JOIN new USING (id)
			GROUP BY customer ORDER BY customer
			ON CONFLICT (customer) DO UPDATE SET value = totals.value + excluded.value RETURNING customer, value`,
	},
	h.Events: {
		single: `INSERT INTO events VALUES ($1, $2) ON CONFLICT DO NOTHING`,
		batch:  `INSERT INTO events SELECT * FROM unnest($1::uuid[], $2::text[]) ON CONFLICT DO NOTHING`,
	},
	h.Consumes: {
		single: `SELECT consume($1, $2, ` + h.QuotaLimit + `)`,
		batch: `SELECT id, consume(id, customer, ` + h.QuotaLimit + `)
			FROM unnest($1::uuid[], $2::text[]) AS batch (id, customer) ORDER BY customer`,
	},
}

// verifyJob compares the tables of jobSchema with the writes that a tenant has recorded.
func (db *postgres) verifyJob(t *h.Tenant) {
	t.VerifyTotals(db.totals("TABLE totals UNION ALL SELECT customer, sum(value) FROM events GROUP BY customer"))
}

// postgresStore compares one node on PostgreSQL with plain SQL on a server with the same settings.
func postgresStore(b *h.Build) {
	const connections = 50
	for _, j := range []struct {
		name string
		writeLoad
	}{
		{"consume", writeLoad{kind: h.Consumes, customers: customers, clients: connections, batch: 1}},
		{"busy-quota", writeLoad{kind: h.Consumes, customers: 1, clients: connections, batch: 1}},
		{"event-batch", writeLoad{kind: h.Events, customers: customers, clients: batchers, batch: 100}},
		{"lone-consume", writeLoad{kind: h.Consumes, customers: customers, clients: 1, batch: 1}},
	} {
		b.Case("job="+j.name+"/server=quipu", func() h.Metrics { return j.measure(b, postgresNode, h.Writes.HTTP) })
		b.Reference("job="+j.name+"/server=postgres", func() h.Metrics { return j.measure(b, postgresPeer, nil) })
	}
}

// initStore creates Quipu's schema, and returns the flags for a node that uses it.
func (db *postgres) initStore(b *h.Build) []string {
	flags := []string{"--store", "postgres", "--postgres-url", db.url}
	h.Run(append([]string{b.Binary, "store", "init"}, flags...)...)
	return flags
}

// connect returns a client that has a connection of its own.
func (db *postgres) connect(w h.Writes, _ int) h.Client {
	query := jobStatements[w.Tenant.Kind].batch
	if w.Batch == 1 {
		query = jobStatements[w.Tenant.Kind].single
	}
	conn := h.Must(db.Conn(context.Background()))
	statement := h.Must(conn.PrepareContext(context.Background(), query))
	ids, keys := make(pq.StringArray, w.Batch), make(pq.StringArray, w.Batch)
	return w.Client(func() { h.Check(conn.Close()) }, func(names []int) (applied, rejected int, err error) {
		for i, name := range names {
			ids[i], keys[i] = w.ID(), w.Tenant.Key(name)
		}
		if w.Batch == 1 {
			h.Must(statement.Exec(ids[0], keys[0]))
		} else {
			h.Must(statement.Exec(ids, keys))
		}
		return len(names), 0, nil
	})
}

// postgres is a PostgreSQL server with a pool of connections. Like the other servers, it is reached over TCP.
type postgres struct {
	*h.Process
	*sql.DB
	dir, password, url string
}

// newPostgres returns a server that has no tables, and is not started yet.
func newPostgres() *postgres {
	db := &postgres{password: rand.Text(), dir: postgresDir()}
	passwordFile := filepath.Join(db.dir, "password")
	h.Check(os.WriteFile(passwordFile, []byte(db.password), 0o644)) // the directory is private
	h.Run(db.command("initdb", "--username=postgres", "--auth=md5", "--pwfile", passwordFile, "--no-locale")...)
	return db
}

// newStandby returns a standby of a running server. It is not started yet.
func (db *postgres) newStandby() *postgres {
	standby := &postgres{password: db.password, dir: postgresDir()}
	h.Run(standby.command("pg_basebackup", "--dbname", db.url, "--write-recovery-conf", "--checkpoint=fast")...)
	return standby
}

// postgresDir returns a new directory that belongs to the server's user.
func postgresDir() string {
	dir := h.TempDir()
	if os.Getuid() == 0 {
		h.Run("chown", "nobody", dir)
	}
	return dir
}

// asNobody runs a program of PostgreSQL, which refuses to run as root. The capability lets it reach its installation
// in root's home. The secure bit makes access(2) respect the capability too.
const asNobody = "setpriv --reuid nobody --regid nogroup --clear-groups --securebits +no_setuid_fixup " +
	"--inh-caps +dac_read_search --ambient-caps +dac_read_search"

// command returns the command line for a program that works on the server's data.
func (db *postgres) command(program string, args ...string) []string {
	args = slices.Concat([]string{h.Postgres.Program(program), "-D", filepath.Join(db.dir, "data")}, args)
	if os.Getuid() == 0 {
		return append(strings.Fields(asNobody), args...)
	}
	return args
}

// clone copies a server that is not running, which is much faster than newPostgres.
func (db *postgres) clone() *postgres {
	clone := *db
	clone.dir = postgresDir()
	h.Run("cp", "-a", db.dir+"/.", clone.dir)
	return &clone
}

// start starts the server. By default, it syncs each commit before it replies.
func (db *postgres) start(flags ...string) {
	addr := h.Addr()
	command := db.command("postgres",
		"-h", "127.0.0.1", "-p", h.Port(addr), "-k", "", "--shared_buffers=512MB", "--work_mem=64MB", "--jit=off")
	db.Process = h.Start(append(command, flags...)...)
	db.url = fmt.Sprintf("postgres://postgres:%s@%s/postgres?sslmode=disable", db.password, addr)
	db.DB = h.Must(sql.Open("postgres", db.url))
	db.SetMaxIdleConns(callers) // keeps the connections of a warm-up
	db.WaitUntil(db.Ping)
}

func (db *postgres) stop() {
	h.Check(db.Close())
	db.Stop(syscall.SIGINT)
}

// rows runs a query whose rows have a key and a number.
func (db *postgres) rows(query string, args ...any) iter.Seq2[string, int64] {
	return func(yield func(string, int64) bool) {
		rows := h.Must(db.Query(query, args...))
		defer rows.Close()
		var key string
		var value int64
		for rows.Next() {
			if h.Check(rows.Scan(&key, &value)); !yield(key, value) {
				return
			}
		}
		h.Check(rows.Err())
	}
}

// totals adds up the rows of such a query by key.
func (db *postgres) totals(query string, args ...any) map[string]int64 {
	totals := make(map[string]int64)
	for key, value := range db.rows(query, args...) {
		totals[key] += value
	}
	return totals
}
