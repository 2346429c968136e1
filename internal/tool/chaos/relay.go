package chaos

import (
	"io"
	"net"
	"strconv"
	"sync"

	psnet "github.com/shirou/gopsutil/v4/net"
)

// relays stand between the nodes: each is reached by the others through one of them.
// So a node can be cut off without root. Its own connections to the others go through
// their relays, and are known there by the process they come from.
type relays struct {
	wg sync.WaitGroup

	mu     sync.Mutex
	all    []*relay
	cut    string // the node that is cut off, empty for none
	cutPID int    // its process
	closed bool
}

// relay passes on the connections to one node.
type relay struct {
	node, addr string
	listener   net.Listener
	links      map[*link]bool // guarded by relays.mu
}

// link is one connection between two nodes.
type link struct{ from, to net.Conn }

func (l *link) close() {
	l.from.Close()
	if l.to != nil {
		l.to.Close()
	}
}

func newRelays() *relays { return new(relays) }

// open returns the address at which the others reach a node.
func (r *relays) open(node, addr string) (string, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	one := &relay{node: node, addr: addr, listener: l, links: make(map[*link]bool)}
	r.mu.Lock()
	r.all = append(r.all, one)
	r.mu.Unlock()
	r.wg.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return // closed
			}
			r.wg.Go(func() { r.pass(one, &link{from: conn}) })
		}
	})
	return l.Addr().String(), nil
}

// pass passes on a connection until either side ends it, or it is cut.
func (r *relays) pass(through *relay, l *link) {
	defer l.close()
	// A link that is on the list is cut with the others; one that comes later is
	// refused here.
	if !r.enlist(through, l) {
		return
	}
	defer r.strike(through, l)
	if r.isCut(through, l) {
		return
	}
	to, err := net.Dial("tcp", through.addr)
	if err != nil {
		return
	}
	r.mu.Lock()
	gone := !through.links[l]
	l.to = to
	r.mu.Unlock()
	if gone {
		return
	}
	back := make(chan struct{})
	go func() {
		io.Copy(l.from, to)
		l.from.Close()
		close(back)
	}()
	io.Copy(to, l.from)
	to.Close()
	<-back
}

func (r *relays) enlist(through *relay, l *link) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return false
	}
	through.links[l] = true
	return true
}

func (r *relays) strike(through *relay, l *link) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(through.links, l)
}

func (r *relays) isCut(through *relay, l *link) bool {
	r.mu.Lock()
	cut, pid := r.cut, r.cutPID
	r.mu.Unlock()
	return cut != "" && (through.node == cut || portsOf(pid)[port(l.from)])
}

// cutOff cuts all connections between a node and the others, and refuses new ones
// until heal.
func (r *relays) cutOff(node string, pid int) {
	r.mu.Lock()
	r.cut, r.cutPID = node, pid
	r.mu.Unlock()
	its := portsOf(pid) // those it has had; newer ones meet isCut
	r.sever(func(through *relay, l *link) bool { return through.node == node || its[port(l.from)] })
}

func (r *relays) heal() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cut, r.cutPID = "", 0
}

func (r *relays) sever(which func(*relay, *link) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, through := range r.all {
		for l := range through.links {
			if which(through, l) {
				delete(through.links, l)
				l.close()
			}
		}
	}
}

// close ends all, and returns when nothing is left.
func (r *relays) close() {
	r.mu.Lock()
	r.closed = true
	for _, one := range r.all {
		one.listener.Close()
	}
	r.mu.Unlock()
	r.sever(func(*relay, *link) bool { return true })
	r.wg.Wait()
}

// port is that of the process which opened the connection.
func port(c net.Conn) int {
	_, p, _ := net.SplitHostPort(c.RemoteAddr().String())
	n, _ := strconv.Atoi(p)
	return n
}

// portsOf returns the local ports of a process's connections. Where the system does
// not tell, there are none: then the node hears nobody, but is still heard.
func portsOf(pid int) map[int]bool {
	ports := make(map[int]bool)
	conns, _ := psnet.ConnectionsPid("tcp", int32(pid))
	for _, c := range conns {
		ports[int(c.Laddr.Port)] = true
	}
	return ports
}
