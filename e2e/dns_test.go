//go:build integration && linux

package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// hostsFile stands in for DNS on virtual hosts, which cannot reach a name server.
type hostsFile struct {
	t    *testing.T
	path string
}

func newHostsFile(t *testing.T) hostsFile {
	f := hostsFile{t, filepath.Join(t.TempDir(), "hosts")}
	f.publish(nil)
	return f
}

// publish replaces all records. Go programs notice the change within five seconds.
func (f hostsFile) publish(records map[string]*host) {
	f.t.Helper()
	text := "127.0.0.1 localhost\n"
	for name, h := range records {
		text += fmt.Sprintf("10.0.0.%d %s\n", h.id, name)
	}
	if err := os.WriteFile(f.path, []byte(text), 0o644); err != nil {
		f.t.Fatal(err)
	}
}

// newHost adds a host that resolves names with f.
func (f hostsFile) newHost(nw *network, id byte) *host {
	f.t.Helper()
	h := nw.newHost(f.t, id)
	var err error
	h.do(func() { err = unix.Mount(f.path, "/etc/hosts", "", unix.MS_BIND, "") })
	if err != nil {
		f.t.Fatalf("mount /etc/hosts: %v", err)
	}
	return h
}

// moveTo makes the server start on h from now on.
func (s *server) moveTo(h *host) {
	s.startCmd, s.dial = h.start, h.dial
	s.client.CloseIdleConnections()
}

// TestHostNames checks that nodes wait for their own names, and find their peers after IP addresses have
// changed.
func TestHostNames(t *testing.T) {
	t.Parallel()
	const waiting = "waiting for this node's host name to resolve"
	nw, dns := newNetwork(), newHostsFile(t)
	c := cluster{t: t}
	var hosts []*host
	for i, args := range [][]string{
		{"--peer", "n1.test:7000", "--bootstrap"},
		{"--peer", ":7000", "--advertise-peer", "n2.test:7000"},
		{"--peer", ":7000", "--advertise-peer", "n3.test:7000"},
	} {
		hosts = append(hosts, dns.newHost(nw, byte(i+1)))
		n := newServer(t)
		n.name, n.args = fmt.Sprint("n", i+1), args
		n.env = []string{
			"QUIPU_PEER_SECRET=" + peerSecret, "QUIPU_INSECURE=true", "QUIPU_JOIN=n1.test:7000,n2.test:7000,n3.test:7000",
		}
		n.moveTo(hosts[i])
		c.nodes = append(c.nodes, n)
	}
	n1, n2, n3 := c.nodes[0], c.nodes[1], c.nodes[2]

	// SIGTERM ends the wait for any of the addresses.
	for _, flag := range []string{"--http", "--resp", "--peer", "--advertise-peer"} {
		n1.startAsync(flag, "other.test:7001")
		n1.waitForOutput("addr=other.test:7001")
		n1.stop()
	}

	// The name of n1 is outdated, and the others are unknown.
	dns.publish(map[string]*host{"n1.test": hosts[1]})
	for _, n := range c.nodes {
		n.startAsync()
		n.waitForOutput(waiting)
		live, ready := n.call(http.MethodGet, "/livez", nil), n.call(http.MethodGet, "/readyz", nil)
		if live != nil || ready == nil {
			t.Errorf("%s while waiting: got liveness %v and readiness %v, want live and not ready", n.name, live, ready)
		}
	}
	dns.publish(map[string]*host{"n1.test": hosts[0], "n2.test": hosts[1], "n3.test": hosts[2]})
	c.waitAllReady()
	c.waitForVoters(3)
	if err := n1.add("hits", ""); err != nil {
		t.Fatal(err)
	}

	// n3 moves to a new host, and n2 takes over its address. Until the records change, n2 reaches itself
	// when it dials n3, and must not keep that connection.
	hosts = append(hosts, dns.newHost(nw, 4))
	n2.kill()
	n3.kill()
	n2.moveTo(hosts[2])
	n3.moveTo(hosts[3])
	n2.startAsync()
	n2.waitForOutput(`leads to member`)
	n3.startAsync()
	dns.publish(map[string]*host{"n1.test": hosts[0], "n2.test": hosts[2], "n3.test": hosts[3]})
	c.waitAllReady()

	// Without n1, a write needs connections between the two nodes that moved.
	n1.kill()
	for _, n := range c.running() {
		n.addEventually("hits", "on-"+n.name)
	}
	if got := n2.get("hits"); got != 3 {
		t.Errorf("got value %d, want 3", got)
	}
}
