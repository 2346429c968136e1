//go:build integration && linux

package e2e

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// isolatedCluster is a cluster in which every node runs on its own virtual host. Clients connect
// from the node's host, so they can reach a node that is partitioned from its peers.
type isolatedCluster struct {
	cluster
	network *network
	hosts   map[*server]*host
	args    []string // extra flags for every node
}

const (
	peerPort   = 7000
	peerSecret = "only for the tests of this cluster"
	diskBytes  = 1 << 30
)

// newIsolatedCluster returns a cluster without nodes.
func newIsolatedCluster(t *testing.T, args ...string) *isolatedCluster {
	return &isolatedCluster{cluster: cluster{t: t}, network: newNetwork(), hosts: make(map[*server]*host), args: args}
}

// startIsolatedCluster starts size nodes and waits until all of them are ready voters.
func startIsolatedCluster(t *testing.T, size int, args ...string) *isolatedCluster {
	t.Helper()
	c := newIsolatedCluster(t, args...)
	for range size {
		c.addHost()
	}
	c.startAll()
	return c
}

// addHost adds a host with an empty disk and returns its node, which is not yet started.
func (c *isolatedCluster) addHost() *server {
	c.t.Helper()
	h := c.network.newHost(c.t, byte(len(c.nodes)+1))
	n := newServer(c.t)
	c.hosts[n] = h
	n.name = fmt.Sprint("n", h.id)
	n.httpAddr, n.respAddr = "127.0.0.1:8080", "127.0.0.1:6380" // each host has its own loopback interface
	n.startCmd, n.dial = h.start, h.dial
	h.mountDisk(c.t, n.dir, diskBytes)
	// A small cache forces checkpoints, which lead to log truncation and snapshot transfers.
	n.args = append([]string{"--peer", h.addr(peerPort), "--min-free-space", "16MiB"}, c.args...)
	n.env = []string{fmt.Sprint("QUIPU_TEST_CACHE_BYTES=", 2<<20), "QUIPU_PEER_SECRET=" + peerSecret}
	log, err := os.Create(filepath.Join(c.t.ArtifactDir(), n.name+".log"))
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { log.Close() })
	n.out.file = log
	c.nodes = append(c.nodes, n)
	for _, n := range c.nodes { // takes effect at each node's next start
		n.env = append(n.env[:2], "QUIPU_JOIN="+c.joinAddrs()) // keep the cache size and the peer secret
	}
	if h.id == 1 {
		n.args = append(n.args, "--bootstrap")
	}
	return n
}

func (c *isolatedCluster) joinAddrs() string {
	var addrs []string
	for _, n := range c.nodes {
		addrs = append(addrs, c.hosts[n].addr(peerPort))
	}
	return strings.Join(addrs, ",")
}

// partition drops all packets between the groups a and b. It replaces any earlier partition.
func (c *isolatedCluster) partition(a, b []*server) {
	links := c.blockedLinks(a, b)
	maps.Copy(links, c.blockedLinks(b, a))
	c.network.setLinks(links)
}

// partitionOneWay is like partition, but drops packets in one direction only.
func (c *isolatedCluster) partitionOneWay(from, to []*server) {
	c.network.setLinks(c.blockedLinks(from, to))
}

// isolate partitions n from all other running nodes.
func (c *isolatedCluster) isolate(n *server) { c.partition([]*server{n}, c.others(n)) }

func (c *isolatedCluster) blockedLinks(from, to []*server) map[route]link {
	links := make(map[route]link)
	for _, a := range from {
		for _, b := range to {
			links[route{c.hosts[a].id, c.hosts[b].id}] = link{blocked: true}
		}
	}
	return links
}

// dataDir returns the path at which the test process can access the data directory of n.
func (c *isolatedCluster) dataDir(n *server) string { return c.hosts[n].path(n.dir) }

// wipe empties the data directory of a stopped node.
func (c *isolatedCluster) wipe(n *server) {
	c.t.Helper()
	entries, err := os.ReadDir(c.dataDir(n))
	if err != nil {
		c.t.Fatal(err)
	}
	for _, e := range entries {
		if err := os.RemoveAll(filepath.Join(c.dataDir(n), e.Name())); err != nil {
			c.t.Fatal(err)
		}
	}
}
