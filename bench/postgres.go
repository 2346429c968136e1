package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/clients/go/quipu"
)

// The primary key deduplicates events, and the second index serves the report of one customer.
const (
	createEvents = `CREATE TABLE events (
			name text, id text, subject text, model text, time timestamptz, value numeric, PRIMARY KEY (name, id));
		CREATE INDEX ON events (subject, time);`
	insertEvents = `INSERT INTO events SELECT * FROM unnest(
			'{%s}'::text[], '{%s}'::text[], '{%s}'::text[], '{%s}'::text[], '{%s}'::timestamptz[], '{%s}'::numeric[])
		ON CONFLICT DO NOTHING;`
)

// measurePostgres is like measure, for a table with one row per event.
func (l costLoad) measurePostgres() h.Metrics {
	db := newPostgres()
	db.start()
	db.query(createEvents)
	db.runAll(insertScripts(l.before))
	db.stop()

	db.start()
	scripts := insertScripts(l.after)
	metrics := h.Measure(db, timed(int64(len(l.after)), func() {
		db.runAll(scripts)
		db.stop() // the CPU time of the server's child processes is known only after it has exited
	}))

	db.start()
	defer db.stop()
	metrics["disk-B/op"] = h.Must(strconv.ParseFloat(db.query("SELECT pg_total_relation_size('events')"), 64)) / l.size()
	l.verify(func(name string) map[string]int64 {
		sums := make(map[string]int64)
		rows := db.query("SELECT subject, sum(value) FROM events WHERE name = '" + name + "' GROUP BY subject")
		for row := range strings.SplitSeq(rows, "\n") {
			subject, sum, _ := strings.Cut(row, "|")
			sums[subject] = h.Must(strconv.ParseInt(sum, 10, 64))
		}
		return sums
	})
	return metrics
}

// insertScripts returns the SQL of each client, with one statement per batch. The events must not need quoting.
func insertScripts(events []quipu.Event) []string {
	statements := make([][]string, costClients)
	for i, batch := range slices.Collect(slices.Chunk(events, eventBatch)) {
		var columns [6][]string
		for _, e := range batch {
			row := [...]string{e.Name, e.ID, e.Subject, e.Labels["model"], e.Time.Format(time.RFC3339Nano), e.Value.String()}
			for column, value := range row {
				columns[column] = append(columns[column], value)
			}
		}
		var arrays []any
		for _, values := range columns {
			arrays = append(arrays, strings.Join(values, ","))
		}
		statements[i%costClients] = append(statements[i%costClients], fmt.Sprintf(insertEvents, arrays...))
	}
	var scripts []string
	for _, s := range statements {
		scripts = append(scripts, strings.Join(s, "\n"))
	}
	return scripts
}

// postgres is a PostgreSQL server. It listens only on a Unix socket in its private data directory.
type postgres struct {
	*h.Process
	binDir, dataDir string
	user            *syscall.Credential // nil for the current user
}

func newPostgres() *postgres {
	db := &postgres{
		binDir:  strings.TrimSpace(h.Run("pg_config", "--bindir")),
		dataDir: h.Must(os.MkdirTemp("", "quipu-bench-postgres-")), // another user could not reach h.TempDir
	}
	h.Cleanup(func() { _ = os.RemoveAll(db.dataDir) }) // at worst, a temporary directory remains

	if os.Getuid() == 0 { // PostgreSQL refuses to run as root
		const nobody = 65534
		db.user = &syscall.Credential{Uid: nobody, Gid: nobody}
		h.Check(os.Chown(db.dataDir, nobody, nobody))
	}
	cmd := exec.Command(filepath.Join(db.binDir, "initdb"), "--username=postgres", "--no-locale", db.dataDir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: db.user}
	h.Output(cmd)
	return db
}

func (db *postgres) start() {
	db.Process = h.StartAs(db.user, filepath.Join(db.binDir, "postgres"),
		"-D", db.dataDir, "-k", db.dataDir, "--listen_addresses=", "--shared_buffers=256MB")
	db.WaitUntil(func() error { return db.psql("SELECT 1").Run() })
}

func (db *postgres) stop() { db.Stop(syscall.SIGINT) }

func (db *postgres) psql(script string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(db.binDir, "psql"), "--host="+db.dataDir, "--username=postgres",
		"--no-psqlrc", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1")
	cmd.Stdin = strings.NewReader(script)
	return cmd
}

func (db *postgres) query(script string) string { return strings.TrimSpace(h.Output(db.psql(script))) }

// runAll runs scripts concurrently.
func (db *postgres) runAll(scripts []string) {
	var clients sync.WaitGroup
	for _, script := range scripts {
		clients.Go(func() { db.query(script) })
	}
	clients.Wait()
}
