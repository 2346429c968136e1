package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"

	"github.com/quipudb/quipu/bench/internal/measure"
)

// database is a Cassandra server on this machine.
type database struct {
	port        string
	pid         int
	description string
	session     *gocql.Session
}

func openDatabase(ctx context.Context, addr string) (*database, error) {
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, fmt.Errorf("-cassandra: %w", err)
	}
	pids, err := socketFields(`pid=(\d+)`, "--listening", "--processes", "sport", "=", ":"+port)
	if err != nil {
		return nil, err
	}
	if len(pids) == 0 {
		return nil, fmt.Errorf("found no process that listens on port %s: run Cassandra on this machine, as this user", port)
	}

	config := gocql.NewCluster(addr)
	config.Timeout, config.ConnectTimeout = time.Minute, time.Minute
	session, err := config.CreateSession()
	if err != nil {
		return nil, err
	}
	var version, sync, paxos string
	const setting = "SELECT value FROM system_views.settings WHERE name = ?"
	if err := errors.Join(
		session.Query("SELECT release_version FROM system.local").ScanContext(ctx, &version),
		session.Query(setting, "commitlog_sync").ScanContext(ctx, &sync),
		session.Query(setting, "paxos_variant").ScanContext(ctx, &paxos),
	); err != nil {
		session.Close()
		return nil, err
	}
	description := fmt.Sprintf("Cassandra %s, %s sync, Paxos %s", version, sync, paxos)
	return &database{port: port, pid: pids[0], description: description, session: session}, nil
}

// trafficBytes returns the bytes sent and received so far on the open client connections.
func (db *database) trafficBytes() (float64, error) {
	counts, err := socketFields(`bytes_(?:acked|received):(\d+)`, "--info", "state", "established", "sport", "=", ":"+db.port)
	sum := 0
	for _, n := range counts {
		sum += n
	}
	return float64(sum), err
}

// socketFields lists TCP sockets with ss(8), and returns the numbers that the pattern captures.
func socketFields(pattern string, args ...string) ([]int, error) {
	out, err := exec.Command("ss", append([]string{"--tcp", "--numeric"}, args...)...).CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("ss: %w: %s", err, out)
	}
	var numbers []int
	for _, match := range regexp.MustCompile(pattern).FindAllSubmatch(out, -1) {
		n, err := strconv.Atoi(string(match[1]))
		if err != nil {
			return nil, err
		}
		numbers = append(numbers, n)
	}
	return numbers, nil
}

func newKeyspaceName() string { return fmt.Sprintf("bench_%08x", rand.Uint32()) }

func (db *database) dropKeyspace(name string) {
	if err := db.session.Query("DROP KEYSPACE IF EXISTS " + name).Exec(); err != nil {
		log.Printf("drop keyspace %s: %v", name, err)
	}
}

// startCluster starts nodes on a new keyspace. The function stop kills them and drops the keyspace.
func (b *bench) startCluster(ctx context.Context, binary string, size int, flags ...string) (
	nodes []*measure.Node, stop func(), err error,
) {
	keyspace := newKeyspaceName()
	dir := filepath.Join(b.dir, keyspace)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, nil, err
	}
	store := []string{"--store", "cassandra", "--cassandra-hosts", b.cassandra, "--cassandra-keyspace", keyspace}
	args := slices.Concat([]string{"store", "init", "--cassandra-replication", "1"}, store)
	if out, initErr := exec.CommandContext(ctx, binary, args...).CombinedOutput(); initErr != nil {
		err = fmt.Errorf("%s store init: %w: %s", binary, initErr, out)
	} else {
		nodes, err = measure.StartTableStoreNodes(ctx, binary, dir, size, slices.Concat(store, flags)...)
	}
	if err != nil {
		b.db.dropKeyspace(keyspace)
		return nil, nil, err
	}
	return nodes, func() {
		for _, n := range nodes {
			n.Kill()
		}
		b.db.dropKeyspace(keyspace)
	}, nil
}
