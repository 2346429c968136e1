package chaos

import (
	"net"
	"sync"
	"sync/atomic"

	psnet "github.com/shirou/gopsutil/v4/net"

	"github.com/quipudb/quipu/internal/network/faultproxy"
)

// peerNetwork partitions nodes without root privileges. Each node receives its peer connections
// through its own proxy. To isolate a node, the network cuts that proxy, and the other proxies drop
// the connections that originate from the node's process.
//
// Apart from shouldDrop, its methods must be called from one goroutine.
type peerNetwork struct {
	proxies  map[string]*faultproxy.Proxy    // by node name
	isolated atomic.Pointer[isolatedProcess] // nil if there is no partition
	// conns is the set of connections that have carried data, identified by their *net.TCPAddr.
	conns sync.Map
}

// isolatedProcess is the process of a partitioned node.
type isolatedProcess struct {
	pid int
	// ownsConn caches whether the process opened a connection, because localPorts is slow.
	ownsConn sync.Map // *net.TCPAddr to bool
}

func newPeerNetwork() *peerNetwork { return &peerNetwork{proxies: make(map[string]*faultproxy.Proxy)} }

// addNode starts a proxy for the node that listens on addr, and returns the address that its peers
// must dial.
func (n *peerNetwork) addNode(name, addr string) (string, error) {
	proxy, err := faultproxy.Listen(addr, n.shouldDrop)
	if err != nil {
		return "", err
	}
	n.proxies[name] = proxy
	return proxy.Addr(), nil
}

// isolate blocks all traffic between a node and its peers until heal is called.
func (n *peerNetwork) isolate(name string, pid int) {
	// Classify existing connections in advance. Doing so in shouldDrop would stall the traffic
	// between the healthy nodes just when they may need to elect a leader.
	var clients []*net.TCPAddr
	for client := range n.conns.Range {
		clients = append(clients, client.(*net.TCPAddr))
	}
	process := &isolatedProcess{pid: pid}
	ports := localPorts(pid)
	for _, client := range clients {
		process.ownsConn.Store(client, ports[client.Port])
	}
	n.isolated.Store(process)
	n.proxies[name].Set(faultproxy.Cut)
}

func (n *peerNetwork) heal() {
	n.isolated.Store(nil)
	for _, proxy := range n.proxies {
		proxy.Set(faultproxy.Open)
	}
}

func (n *peerNetwork) close() {
	for _, proxy := range n.proxies {
		proxy.Close()
	}
}

// shouldDrop is a faultproxy.DropFunc that matches connections opened by the isolated node.
func (n *peerNetwork) shouldDrop(client net.Addr, _ faultproxy.Direction) bool {
	n.conns.LoadOrStore(client, struct{}{})
	process := n.isolated.Load()
	if process == nil {
		return false
	}
	owned, ok := process.ownsConn.Load(client)
	if !ok {
		owned, _ = process.ownsConn.LoadOrStore(client, localPorts(process.pid)[client.(*net.TCPAddr).Port])
	}
	return owned.(bool)
}

// localPorts returns the local ports of a process's TCP sockets. If the operating system does not
// reveal them, the result is empty, and partitions block only inbound connections.
func localPorts(pid int) map[int]bool {
	ports := make(map[int]bool)
	sockets, _ := psnet.ConnectionsPidWithoutUids("tcp4", int32(pid))
	for _, socket := range sockets {
		ports[int(socket.Laddr.Port)] = true
	}
	return ports
}
