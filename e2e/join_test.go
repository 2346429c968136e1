//go:build integration && linux

package e2e

import (
	"bytes"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
)

// TestJoinRejected checks that a node exits with the reason if it cannot join, and that failed joins
// and invalid peer connections do not affect the cluster.
func TestJoinRejected(t *testing.T) {
	t.Parallel()
	c := startIsolatedCluster(t, 3)
	members := c.joinAddrs()
	joiner := c.addHost()
	outsider := c.addHost()
	// listen runs a fake peer on the outsider's host and returns its address.
	listen := func(port int, handle func(net.Conn)) string {
		var l net.Listener
		var err error
		addr := c.hosts[outsider].addr(port)
		c.hosts[outsider].do(func() { l, err = net.Listen("tcp", addr) })
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
		go func() {
			for {
				conn, err := l.Accept()
				if err != nil {
					return
				}
				handle(conn)
				conn.Close()
			}
		}()
		return addr
	}

	// join resets the joiner and gives it a new name and environment. It does not start it.
	join := func(name string, env ...string) *server {
		c.wipe(joiner)
		joiner.name = name
		joiner.env = append([]string{"QUIPU_PEER_SECRET=" + peerSecret}, env...)
		return joiner
	}
	join("n2", "QUIPU_JOIN="+members).mustBeRejected(`a node named "n2" belongs to the cluster and is alive`)
	join("n4", "QUIPU_JOIN="+members, "QUIPU_PEER_SECRET=another secret of the same length").
		mustBeRejected("peer secret mismatch")
	join("n4", "QUIPU_JOIN="+listen(1, func(conn net.Conn) {
		io.ReadFull(conn, make([]byte, 32)) // the start of the TLS handshake
		conn.Write([]byte("HTTP/1.1 400 Bad Request\r\n\r\n"))
	})).mustBeRejected("does not speak the Quipu peer protocol")

	// Create a second cluster, and try to join both.
	outsider.env = nil
	outsider.createCluster()
	outsider.env = []string{"QUIPU_PEER_SECRET=" + peerSecret}
	outsider.start()
	join("n4", "QUIPU_JOIN="+members+","+c.hosts[outsider].addr(peerPort)).mustBeRejected("belong to different clusters")

	// Invalid data on the peer port only closes that connection.
	for name, text := range map[string][]byte{
		"garbage": bytes.Repeat([]byte("GET / HTTP/1.1\r\n"), 100), "zeros": make([]byte, 100),
	} {
		conn, err := c.hosts[joiner].dial(c.hosts[c.nodes[0]].addr(peerPort))
		if err != nil {
			t.Fatal(err)
		}
		conn.Write(text)
		if _, err := io.Copy(io.Discard, conn); err != nil && !strings.Contains(err.Error(), syscall.ECONNRESET.Error()) {
			t.Errorf("%s: %v", name, err)
		}
		conn.Close()
	}
	for _, n := range c.nodes[:3] {
		if err := n.add("hits", ""); err != nil {
			t.Errorf("%s: %v", n.name, err)
		}
	}
	if v, err := c.nodes[0].membership(); err != nil || len(v.Nodes) != 3 {
		t.Errorf("got membership %+v, %v, want the original 3 nodes", v, err)
	}
}

// TestCopiedDataDirectoryRejected checks that a node cannot rejoin with a data directory from another
// cluster, or with an outdated copy of its own. No acknowledged add may be lost, and the node must be
// able to rejoin with an empty directory.
func TestCopiedDataDirectoryRejected(t *testing.T) {
	t.Parallel()
	c := startIsolatedCluster(t, 3)
	n3 := c.nodes[2]
	copyN3 := func() string {
		dir := t.TempDir()
		copyDir(t, dir, c.dataDir(n3))
		return dir
	}
	// Copy the directory, then replace the cluster with a new one.
	n3.stop()
	otherCluster := copyN3()
	for _, n := range c.nodes {
		n.kill()
		c.wipe(n)
		n.startAsync()
	}
	c.waitAllReady()
	c.waitForVoters(3)

	sent := int64(0)
	addOnAllNodes := func() {
		for _, n := range c.running() {
			for range 20 {
				if err := n.add("hits", ""); err != nil {
					t.Fatal(err)
				}
				sent++
			}
		}
	}
	addOnAllNodes()
	n3.stop()
	oldIncarnation := copyN3()
	n3.start()
	addOnAllNodes()
	// A copy of a running node has the current incarnation, but lacks later log entries.
	n3.signal(syscall.SIGSTOP)
	shortLog := copyN3()
	n3.signal(syscall.SIGCONT)
	n3.mustBeReady()
	addOnAllNodes()
	n3.kill()

	for _, tc := range []struct{ dir, reason string }{
		{otherCluster, "belongs to cluster"},
		{oldIncarnation, "data directory is a copy or was rolled back"},
		{shortLog, "has acknowledged entry"},
	} {
		c.wipe(n3)
		copyDir(t, c.dataDir(n3), tc.dir)
		n3.mustBeRejected(tc.reason)
	}
	c.wipe(n3)
	n3.start()
	c.waitForVoters(3)
	addOnAllNodes()

	// Clone the node onto another host. Once the original has restarted, the clone is outdated.
	n3.stop()
	clone := c.addHost()
	copyDir(t, c.dataDir(clone), c.dataDir(n3))
	n3.start()
	clone.name = "n3"
	clone.mustBeRejected("it is a copy or was rolled back")
	addOnAllNodes()
	for _, n := range c.running() {
		if v := n.get("hits"); v != sent {
			t.Errorf("got value %d on %s, want %d", v, n.name, sent)
		}
	}
}
