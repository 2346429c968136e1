package supervisor

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/deploy"
	"github.com/quipudb/quipu/internal/network/freeport"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
)

// Local is a cluster laid out on this machine: its nodes are n1, n2 …, each with a
// folder of that name, and all listen on loopback.
type Local struct {
	// Dir is the folder of the cluster, Binary the program quipu.
	Dir, Binary string
	// Nodes is their number; 0 for those that the folder holds, or three.
	Nodes int
	// HTTPPort and RESPPort are where clients connect; n1 has the port above, n2 the next
	// one, and so on, or, without a balancer, n1 has this one. PeerPort is n1's. With
	// 0 the ports are those of the last time, or free ones.
	HTTPPort, RESPPort, PeerPort int
	// Balancer is haproxy, nginx or none.
	Balancer string
	// Debug is where delve listens, which then runs the first node.
	Debug string
	// Database says in which one the nodes count; empty if in their own folders. They
	// don't connect to each other then.
	Database string
	// Deadline is that of the nodes, which the balancer has to wait for; limit.Deadline if 0.
	Deadline time.Duration
	// Flags are further ones of quipu serve, for all nodes.
	Flags []string
	// Via, if not nil, gives the address at which the others connect to a node that
	// listens for them at peer.
	Via func(node, peer string) (string, error)
}

const (
	usualNodes = 3
	loopback   = "127.0.0.1"
	debugger   = "dlv"
	// portPatience is how long a port may be held by what was just killed.
	portPatience = 2 * time.Second
)

// PortError says that a port is taken.
type PortError struct {
	Addr string
	Of   string // what it is for: http, resp or peer
	Err  error
}

func (e *PortError) Error() string { return fmt.Sprintf("%s: %v", e.Addr, e.Err) }
func (e *PortError) Unwrap() error { return e.Err }

// Config makes the folder and says what is to run.
func (l Local) Config() (Config, error) {
	var err error
	if l.Dir, err = filepath.Abs(l.Dir); err != nil {
		return Config{}, err
	}
	former, held, err := l.found()
	if err != nil {
		return Config{}, err
	}
	nodes, err := l.names(former, held)
	if err != nil {
		return Config{}, err
	}
	if _, err := datadir.MakeDurably(vfs.Default, l.Dir); err != nil {
		return Config{}, err
	}
	if l.Debug != "" {
		if _, err := exec.LookPath(debugger); err != nil {
			return Config{}, fmt.Errorf("--debug: %w: go install github.com/go-delve/delve/cmd/dlv@latest", err)
		}
	}
	var front []string // before the nodes
	before := 0        // ports that n1 leaves free
	if l.Balancer != "none" {
		if _, err := find(l.Balancer); err != nil {
			return Config{}, fmt.Errorf("%w: install it, or go without: --lb none", err)
		}
		front, before = []string{l.Balancer}, 1
	}
	var taken ports
	defer taken.release()
	http, err := taken.addresses("http", l.HTTPPort, before, append(front, nodes...), func(name string) string { return former.Of(name).HTTP })
	if err != nil {
		return Config{}, err
	}
	resp, err := taken.addresses("resp", l.RESPPort, before, append(front, nodes...), func(name string) string { return former.Of(name).RESP })
	if err != nil {
		return Config{}, err
	}
	var peer map[string]string // a node that is alone has none
	if len(nodes) > 1 && l.Database == "" {
		peer, err = taken.addresses("peer", l.PeerPort, 0, nodes, func(name string) string { return former.Of(name).Peer })
		if err != nil {
			return Config{}, err
		}
	}
	reach, err := l.reach(peer)
	if err != nil {
		return Config{}, err
	}
	cfg := Config{Dir: l.Dir, Database: l.Database}
	for _, name := range nodes {
		cfg.Nodes = append(cfg.Nodes, l.node(name, http[name], resp[name], peer, reach))
	}
	if len(front) > 0 {
		if cfg.Balancer, err = l.balancer(http[l.Balancer], resp[l.Balancer], cfg.Nodes); err != nil {
			return Config{}, err
		}
	}
	return cfg, l.makeFolders(nodes, held)
}

// find returns the path of a balancer, which on Debian lies where only root's PATH
// leads.
func find(name string) (string, error) {
	path, err := exec.LookPath(name)
	if err != nil {
		if path, e := exec.LookPath("/usr/sbin/" + name); e == nil {
			return path, nil
		}
	}
	return path, err
}

// numberOf returns the number in a node's name, 0 if it is none.
func numberOf(name string) int {
	n, err := strconv.Atoi(strings.TrimPrefix(name, "n"))
	if err != nil || n < 1 || name != nodeName(n) {
		return 0
	}
	return n
}

func nodeName(number int) string { return fmt.Sprintf("n%d", number) }

func byNumber(a, b string) int { return cmp.Compare(numberOf(a), numberOf(b)) }

// makeFolders makes those of all nodes before any of them starts: by them the next start knows
// how many there are, also if this one is ended now. What an earlier one has left of others, which
// never belonged to a cluster, goes.
func (l Local) makeFolders(nodes, held []string) error {
	if l.Database != "" {
		return nil
	}
	for _, name := range held {
		path := filepath.Join(l.Dir, name)
		if left, err := os.ReadDir(path); err == nil && !slices.Contains(nodes, name) &&
			!slices.ContainsFunc(left, func(e fs.DirEntry) bool { return e.Name() != "NODE" && e.Name() != "LOCK" }) {
			os.RemoveAll(path)
		}
	}
	for _, name := range nodes {
		path := filepath.Join(l.Dir, name)
		if _, err := os.Lstat(path); err == nil {
			continue
		}
		if _, err := datadir.MakeDurably(vfs.Default, path); err != nil {
			return err
		}
	}
	return nil
}

// found returns what an earlier run has left: its status, empty if there was none, and the nodes
// that have a folder; those that count in a database have none. Where the folders of all were
// removed, to begin anew, the status tells only their addresses from now on.
func (l Local) found() (former *Status, held []string, err error) {
	if former, err = ReadStatus(l.Dir); err != nil {
		former = new(Status)
	}
	if l.Database != "" {
		return former, nil, nil
	}
	entries, err := os.ReadDir(l.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, err
	}
	for _, e := range entries {
		// A link leads to another disk, also while that one is not mounted.
		if (e.IsDir() || e.Type()&fs.ModeSymlink != 0) && numberOf(e.Name()) > 0 {
			held = append(held, e.Name())
		}
	}
	if len(held) > 0 || len(former.members()) == 0 {
		return former, held, nil
	}
	for _, n := range former.Nodes {
		*n = ProgramStatus{Name: n.Name, HTTP: n.HTTP, RESP: n.RESP, Peer: n.Peer}
	}
	return former, nil, former.write(l.Dir)
}

// founded reports whether one of the nodes belongs to a cluster, or has to another one before.
// Of a folder that can't be read nobody knows.
func (l Local) founded(nodes []string) bool {
	return slices.ContainsFunc(nodes, func(name string) bool {
		path := filepath.Join(l.Dir, name)
		if info, err := os.Lstat(path); err == nil && !info.IsDir() {
			return true // a link to a disk that may not be mounted
		}
		node, err := datadir.Read(vfs.Default, path)
		return !errors.Is(err, fs.ErrNotExist) && (err != nil || node.Cluster != datadir.ID{} || len(node.Peers) > 0)
	})
}

// names are those of the nodes to run, in order: never fewer than the folder holds, or than
// belonged to the cluster when it ran last, since it would miss the others; and none in the
// place of one that was removed unless more are asked for. Of nodes that count in a database
// the folder holds nothing.
func (l Local) names(former *Status, held []string) (names []string, err error) {
	want, members := l.Nodes, former.members()
	switch {
	case len(held) == 0:
	case l.founded(held):
		names = slices.Clone(held)
		for _, name := range members {
			if !slices.Contains(names, name) {
				names = append(names, name) // it has lost its folder, and gets all from the others
			}
		}
	case len(members) > 0:
		return nil, fmt.Errorf("the folders of all nodes in %s are empty, but %s had counted: mount their disks, or, to begin anew, remove the folders",
			l.Dir, strings.Join(members, ", "))
	case want == 0:
		want = max(usualNodes, len(held)) // their first start was ended before there was a cluster: it is the first one still
	}
	switch {
	case datadir.Holds(l.Dir) && len(names) > 0:
		return nil, fmt.Errorf("%s holds the nodes of a cluster, n1 and so on, and beside them the counters of a single node, as quipu serve makes it: "+
			"move what belongs to that one into another folder (NODE, LOCK, wal and all that begins with state), and start again", l.Dir)
	case datadir.Holds(l.Dir):
		return nil, fmt.Errorf("%s is the folder of a single node, as quipu serve makes it: choose another one for the cluster", l.Dir)
	case want == 0 && len(names) == 0:
		want = usualNodes
	case want < 0:
		return nil, fmt.Errorf("nodes: %d is negative", want)
	}
	for number := 1; len(names) < want; number++ {
		if name := nodeName(number); !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	slices.SortFunc(names, byNumber)
	if want != 0 && want < len(names) {
		return nil, fmt.Errorf("%s holds %d nodes. %s", l.Dir, len(names), HowToShrink(l.Dir, net.JoinHostPort(loopback, strconv.Itoa(l.HTTPPort)), names, want))
	}
	return names, nil
}

// HowToShrink says what makes a cluster of these nodes, which clients reach at http, one of
// fewer: those that are left count the others as dead until they are told otherwise.
func HowToShrink(dir, http string, nodes []string, to int) string {
	text := fmt.Sprintf("A cluster of %d nodes does not become one of %d by starting fewer. While all %d run:\n", len(nodes), to, len(nodes))
	var folders []string
	for _, name := range slices.Backward(nodes[to:]) {
		text += fmt.Sprintf("  quipu node remove %s --server http://%s\n", name, http)
		folders = append(folders, filepath.Join(dir, name))
	}
	return text + fmt.Sprintf("  quipu down --data %s\n  rm -r %s\nThen start it with %d.", dir, strings.Join(folders, " "), to)
}

// reach says where the others connect to each node.
func (l Local) reach(peer map[string]string) (map[string]string, error) {
	if l.Via == nil {
		return peer, nil
	}
	via := make(map[string]string)
	for name, addr := range peer {
		var err error
		if via[name], err = l.Via(name, addr); err != nil {
			return nil, err
		}
	}
	return via, nil
}

// node is a program quipu serve; peer has the addresses that the nodes listen on for
// each other, reach those that they connect to.
func (l Local) node(name, http, resp string, peer, reach map[string]string) Program {
	command := []string{l.Binary, "serve", "--data", filepath.Join(l.Dir, name), "--node", name, "--http", http, "--resp", resp}
	if peer != nil {
		var others []string
		for _, other := range slices.SortedFunc(maps.Keys(peer), byNumber) {
			if other != name {
				others = append(others, reach[other])
			}
		}
		command = append(command, "--peer", peer[name], "--advertise-peer", reach[name], "--join", strings.Join(others, ","))
		if name == "n1" {
			command = append(command, "--bootstrap") // one founds the cluster, if there is none yet
		}
	}
	command = append(command, l.Flags...)
	p := Program{Name: name, Command: command, HTTP: http, RESP: resp, Peer: peer[name], Live: "/livez", Ready: "/readyz"}
	if l.Debug != "" && name == "n1" {
		p.Debugged = true
		p.Command = append([]string{debugger, "exec", "--headless", "--accept-multiclient", "--continue", "--listen", l.Debug, l.Binary, "--"}, command[1:]...)
	}
	return p
}

// balancer writes the configuration that deploy has for all, and runs it.
func (l Local) balancer(http, resp string, nodes []Program) (*Program, error) {
	temp := filepath.Join(l.Dir, "nginx")
	b := deploy.Balancer{HTTP: http, RESP: resp, Deadline: l.Deadline, Temp: temp, Foreground: true}
	for _, n := range nodes {
		b.Nodes = append(b.Nodes, deploy.Node{Name: n.Name, HTTP: n.HTTP, RESP: n.RESP})
	}
	path := filepath.Join(l.Dir, l.Balancer+".conf")
	write, command := b.HAProxy, []string{"haproxy", "-db", "-f", path}
	if l.Balancer == "nginx" {
		if err := os.MkdirAll(temp, 0o755); err != nil {
			return nil, err
		}
		// One process: workers would outlive a master that is killed.
		write, command = b.NGINX, []string{"nginx", "-e", "stderr", "-c", path, "-g", fmt.Sprintf("daemon off; master_process off; pid %q;", filepath.Join(temp, "pid"))}
	}
	var text bytes.Buffer
	if err := write(&text); err != nil {
		return nil, err
	}
	if err := os.WriteFile(path, text.Bytes(), 0o644); err != nil {
		return nil, err
	}
	var err error
	if command[0], err = find(command[0]); err != nil {
		return nil, err
	}
	if l.Balancer == "nginx" {
		said, err := exec.Command(command[0], append([]string{"-t"}, command[1:]...)...).CombinedOutput()
		if err != nil {
			return nil, deploy.ExplainNGINX(errors.New("nginx can't run with its configuration"), said)
		}
	}
	return &Program{Name: l.Balancer, Command: command, HTTP: http, RESP: resp, Live: "/balancer", Ready: "/balancer"}, nil
}

// ports are held until all addresses are given, so that none is given twice.
type ports []net.Listener

func (p *ports) release() {
	for _, l := range *p {
		l.Close()
	}
}

// addresses gives each name an address of its own: that of portOf, or, if first is 0, as the
// former one was, or free.
func (p *ports) addresses(of string, first, before int, names []string, former func(string) string) (map[string]string, error) {
	given := make(map[string]string)
	for _, name := range names {
		addr := former(name)
		if first != 0 {
			addr = net.JoinHostPort(loopback, strconv.Itoa(portOf(name, first, before)))
		}
		l, err := listen(addr)
		switch own := func(l net.Listener) bool { return l.Addr().String() == addr }; {
		case err == nil:
		case slices.ContainsFunc(*p, own):
			return nil, fmt.Errorf("the ports overlap: %s is to serve %s and something else; each node and the balancer have a port of their own for http, resp and peer", addr, of)
		case errors.Is(err, syscall.EADDRINUSE):
			return nil, &PortError{addr, of, err}
		default:
			return nil, fmt.Errorf("a port for %s: %w", of, err)
		}
		*p = append(*p, l)
		given[name] = l.Addr().String()
	}
	return given, nil
}

// portOf is the port of the balancer, which has the first, or of a node, also when other nodes
// are gone: n1 leaves some free.
func portOf(name string, first, before int) int {
	if number := numberOf(name); number > 0 {
		return first + before + number - 1
	}
	return first
}

// listen listens on the address, or on a free port if it is empty.
func listen(addr string) (net.Listener, error) {
	if addr == "" {
		return freeport.Listen()
	}
	for deadline := time.Now().Add(portPatience); ; time.Sleep(10 * time.Millisecond) {
		l, err := net.Listen("tcp", addr)
		if !errors.Is(err, syscall.EADDRINUSE) || time.Now().After(deadline) {
			return l, err
		}
	}
}
