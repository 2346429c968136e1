package main

import (
	"math/rand/v2"
	"os"
	"slices"

	"github.com/redis/go-redis/v9"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/clients/go/client"
)

// A serverKind is what runs a job: a node of Quipu, or a peer.
type serverKind string

const (
	embeddedNode    serverKind = "quipu"
	embeddedCluster serverKind = "cluster"
	postgresNode    serverKind = "quipu-on-postgres"
	redisPeer       serverKind = "redis"
	postgresPeer    serverKind = "postgres"
	awkPeer         serverKind = "awk" // has no server
)

// A site is a server and the clients for it. Which servers and clients are set depends on the kind. The site of a
// feature also has the inputs of its data.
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

// emptyPostgres holds the server that a scenario's sites copy. Its files are deleted when the scenario ends.
var emptyPostgres = make(map[*h.Build]*postgres)

// startSite starts a server without data. The options apply to nodes of Quipu.
func startSite(b *h.Build, kind serverKind, options h.Options) *site {
	s := &site{kind: kind, binary: b.Binary}
	if kind == postgresNode || kind == postgresPeer {
		if emptyPostgres[b] == nil {
			emptyPostgres[b] = newPostgres()
		}
		s.db = emptyPostgres[b].clone()
		s.db.start()
	}
	switch kind {
	case embeddedCluster:
		options.Nodes = 3
	case postgresNode:
		options.Flags = append(options.Flags, s.db.initStore(b)...)
	case redisPeer:
		s.Target, s.redisServer = startRedis(false)
		s.resp = s.Redis("")
		return s
	case postgresPeer, awkPeer:
		return s
	}
	s.cluster = b.Start(options)
	s.Target = s.cluster.Target
	s.api, s.http, s.resp = s.GoClient("default"), s.DialHTTP(), s.Redis("")
	return s
}

// restart restarts the nodes, so that they have to read their data from the store.
func (s *site) restart() {
	s.disconnect() // a node that stops waits for its clients
	for _, n := range s.cluster.Nodes {
		n.Restart()
	}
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
