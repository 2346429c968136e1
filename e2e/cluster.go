package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
)

// Cluster is a cluster whose processes the test starts and stops itself. It uses Raft, unless it is part of a
// TableCluster.
type Cluster struct {
	T        *testing.T
	Binary   string // for the nodes of StartNode; see Server.Binary
	Nodes    []*Server
	JoinAddr string // peer address of the first node started by StartNode
}

// StartLoopbackCluster starts size nodes with the given flags, and waits until the voters are promoted.
func StartLoopbackCluster(t *testing.T, size int, flags ...string) *Cluster {
	c := &Cluster{T: t}
	for range size {
		c.StartNode(flags...)
	}
	c.WaitForVoters(size - 1 + size%2)
	return c
}

// StartNode starts a node on the loopback interface and waits until it is ready. The first node
// creates the cluster, and later nodes join it.
func (c *Cluster) StartNode(flags ...string) *Server {
	c.T.Helper()
	n := NewServer(c.T)
	n.Binary = c.Binary
	addr := FreeAddr(c.T)
	n.Name = fmt.Sprint("n", len(c.Nodes)+1)
	if len(c.Nodes) == 0 {
		c.JoinAddr = addr
		n.CreateCluster()
	}
	n.Args = append([]string{"--peer", addr, "--join", c.JoinAddr}, flags...)
	c.Nodes = append(c.Nodes, n)
	n.Start()
	return n
}

// CreateCluster makes the server the only member of a new cluster, by running it once without --peer.
func (s *Server) CreateCluster() {
	s.T.Helper()
	s.Start("--peer=")
	s.Stop()
}

// ClusterID returns the ID that quipu node list prints.
func (s *Server) ClusterID() string {
	s.T.Helper()
	_, id, _ := strings.Cut(s.MustRun("node", "list"), "Cluster ID: ")
	return id
}

// StartAll starts every node and waits until all of them are ready voters.
func (c *Cluster) StartAll() {
	c.T.Helper()
	for _, n := range c.Nodes {
		n.StartAsync()
	}
	c.WaitAllReady()
	c.WaitForVoters(len(c.Nodes))
}

// Running returns the nodes whose process has been started and not yet waited for.
func (c *Cluster) Running() (nodes []*Server) {
	for _, n := range c.Nodes {
		if n.Cmd != nil {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// WaitAllReady waits until each running node is ready.
func (c *Cluster) WaitAllReady() {
	c.T.Helper()
	for _, n := range c.Running() {
		n.MustBeReady()
	}
}

// Membership is the response to GET /v1/nodes.
type Membership struct {
	Leader string
	Nodes  []struct {
		Name, Role, State string
		Condition         string
		LastSeenMs        int64
		Shards            []int
	}
}

// Voters returns the number of voting members.
func (m Membership) Voters() (n int) {
	for _, member := range m.Nodes {
		if member.Role != "learner" {
			n++
		}
	}
	return n
}

// Membership returns this server's view of the cluster.
func (s *Server) Membership() (m Membership, err error) {
	err = s.Call(http.MethodGet, "/v1/nodes", &m)
	return m, err
}

// Leader waits until a running node reports itself as the leader, and returns that node.
func (c *Cluster) Leader() (leader *Server) {
	c.T.Helper()
	WaitFor(c.T, "a leader", func() error {
		for _, n := range c.Running() {
			if m, err := n.Membership(); err != nil {
				return err
			} else if m.Leader == n.Name {
				leader = n
				return nil
			}
		}
		return errors.New("no node reports itself as the leader")
	})
	return leader
}

// WaitForVoters waits until the leader reports exactly want voters.
func (c *Cluster) WaitForVoters(want int) {
	c.T.Helper()
	WaitFor(c.T, fmt.Sprint(want, " voters"), func() error {
		m, err := c.Leader().Membership()
		if err != nil {
			return err
		}
		if m.Voters() != want {
			return fmt.Errorf("members are %+v", m.Nodes)
		}
		return nil
	})
}

// Others returns the running nodes except n.
func (c *Cluster) Others(n *Server) []*Server {
	return slices.DeleteFunc(c.Running(), func(other *Server) bool { return other == n })
}

// BecomeLeader transfers leadership to the node.
func (s *Server) BecomeLeader() {
	s.T.Helper()
	WaitFor(s.T, "the leadership transfer to "+s.Name, func() error {
		return s.Call(http.MethodPost, "/v1/nodes/"+s.Name+"/transfer", new(any))
	})
}

// ServerURLs returns the nodes' HTTP addresses in the form of --server.
func ServerURLs(nodes []*Server) string {
	return strings.Join(MapSlice(nodes, func(n *Server) string { return "http://" + n.HTTPAddr }), ",")
}
