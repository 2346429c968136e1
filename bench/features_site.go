package main

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/clients/go/client"
)

// A serverKind is what runs a job: a node of Quipu, or a peer.
type serverKind string

const (
	embeddedNode serverKind = "quipu"
	postgresNode serverKind = "quipu-on-postgres"
	redisPeer    serverKind = "redis"
	postgresPeer serverKind = "postgres"
	awkPeer      serverKind = "awk" // has no server
)

// A site is a server with a feature's data, the inputs of that data, and the clients for it. Which servers and
// clients are set depends on the kind.
type site struct {
	kind serverKind
	size int
	// names holds a random name for each unit, and values a number from 1 to 1,000.
	names  []string
	values []int64
	rng    *rand.Rand
	file   string // for an input or an output
	// exports describes the input of OTLP, and sendExports sends it.
	exports     *input
	sendExports func() h.Result

	h.Target
	binary      string
	cluster     *h.Cluster
	redisServer *h.Process
	db          *postgres

	api           *client.Client
	http          *h.HTTPConn
	resp          *redis.Client
	scripts       listingScripts
	scriptSeconds float64 // CPU time that the scripts have reported
}

// start starts a server, and loads the feature's data. The inputs depend only on the seed and the size.
func (f feature) start(
	b *h.Build, kind serverKind, size int, scripts listingScripts, emptyPostgres func() *postgres,
) *site {
	s := &site{kind: kind, size: size, binary: b.Binary, scripts: scripts, file: filepath.Join(h.TempDir(), "file")}
	s.rng = h.NewRand(size)
	s.names = randomCustomers(s.rng, size)
	for range size {
		s.values = append(s.values, 1+s.rng.Int64N(1000))
	}

	flags := slices.Concat([]string{longDeadline, "--memory-limit=1GiB"}, f.flags)
	if kind == postgresNode || kind == postgresPeer {
		s.db = emptyPostgres().clone()
		s.db.start()
	}
	if kind == postgresNode {
		flags = append(flags, s.db.initStore(b)...)
	}
	load := f.loadPeer
	switch kind {
	case embeddedNode, postgresNode:
		s.cluster = b.Start(h.Options{Flags: flags, TestClock: f.testClock})
		s.Target, load = s.cluster.Target, f.load
		s.api, s.http, s.resp = s.GoClient("default"), s.DialHTTP(), s.Redis("")
	case redisPeer:
		s.Target, s.redisServer = startRedis(false)
		s.resp = s.Redis("")
	}
	if load != nil {
		load(s)
	}
	if s.cluster != nil && load != nil {
		waitUntilIdle(s.cluster, 100*time.Millisecond, 0.1) // or a job would pay for the compactions of the load
	}
	return s
}

// restart restarts a node, so that it has to read its data from the store.
func (s *site) restart() {
	s.disconnect() // a node that stops waits for its clients
	s.cluster.Nodes[0].Restart()
	s.resp = s.Redis("")
}

func (s *site) disconnect() {
	if s.cluster != nil {
		s.api.CloseIdle()
		s.http.Close()
	}
	if s.resp != nil {
		s.resp.Close()
	}
}

func (s *site) stop() {
	s.disconnect()
	if s.cluster != nil {
		s.cluster.Stop()
	}
	if s.redisServer != nil {
		s.redisServer.Kill()
	}
	if s.db != nil {
		s.db.stop()
		h.Check(os.RemoveAll(s.db.dir))
	}
}

// CPUSeconds returns the CPU time of the site's servers.
func (s *site) CPUSeconds() (sum float64) {
	if s.cluster != nil {
		sum += s.cluster.CPUSeconds()
	}
	if s.redisServer != nil {
		sum += s.redisServer.CPUSeconds()
	}
	if s.db != nil {
		sum += s.db.CPUSeconds()
	}
	return sum
}

// quipu runs a command against the node, and returns its output.
func (s *site) quipu(args ...string) string {
	return h.Run(slices.Concat([]string{s.binary}, args, []string{"--server", s.HTTP})...)
}

// psql runs a statement with PostgreSQL's own client, and returns its output.
func (s *site) psql(statement string) string {
	return h.Run(h.Postgres.Program("psql"), "--no-psqlrc", "--command", statement, s.db.url)
}
