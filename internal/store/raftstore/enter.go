package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/network/peer"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

// Lobby answers other nodes while this one joins a cluster, or starts. It is the
// transport's handler until the store is open.
type Lobby struct {
	Name string
	// Dir is the data folder, FS its file system, nil for the machine's own.
	Dir string
	FS  wal.FS
	// Founding: this node founds a cluster if there is none.
	Founding bool
}

// Hello implements the transport's handler; a node in the lobby connects to none.
func (l *Lobby) Hello(uint64) []byte { return []byte("{}") }

// Greet implements the transport's handler.
func (l *Lobby) Greet([]byte) (uint64, error) {
	return 0, errors.New(refusedYet + ": this node is starting")
}

// Refused implements the transport's handler.
func (l *Lobby) Refused(uint64, string) {}

// Receive implements the transport's handler.
func (l *Lobby) Receive(uint64, uint8, []byte, bool) {}

// Answer implements the transport's handler.
func (l *Lobby) Answer(_ context.Context, request []byte) ([]byte, error) {
	var c command
	if err := json.Unmarshal(request, &c); err != nil {
		return nil, fmt.Errorf("malformed command: %w", err)
	}
	cluster, err := l.cluster()
	if err != nil {
		return nil, err
	}
	r := pending("this node belongs to no cluster yet")
	switch {
	case c.Do == doWho:
		r = reply{State: stateDone}
	case cluster != datadir.ID{}:
		r = pending("this node is starting")
	}
	r.Name, r.Cluster, r.Founding = l.Name, cluster, l.Founding
	return json.Marshal(r)
}

// cluster returns the one that the folder belongs to, zero if it never belonged to
// any. A node that only starts must not be taken for one without a cluster: with
// all others starting, one that lost its folder would found a second cluster.
func (l *Lobby) cluster() (datadir.ID, error) {
	if l.Dir == "" {
		return datadir.ID{}, nil
	}
	files := l.FS
	if files == nil {
		files = wal.DiskFS()
	}
	node, err := datadir.Read(files, l.Dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return datadir.ID{}, nil
	case err != nil:
		return datadir.ID{}, err
	case node.Cluster == datadir.ID{} && len(node.Peers) > 0:
		return datadir.ID{}, errors.New("this node has lost its place in its cluster, and asks for another")
	}
	return node.Cluster, nil
}

const (
	askEvery   = 200 * time.Millisecond
	askTimeout = 2 * time.Second
)

// Enter gives the data folder a cluster, if it has none: with the addresses of
// other nodes it asks them to let this node join, until one does. With founding
// it makes a new cluster instead, but only when every one of them has answered
// that it belongs to none: so a first node that lost its folder joins again, and
// no second cluster is made. The place it returns goes into the Config of Open;
// without addresses it is that of a founder.
func Enter(ctx context.Context, cfg Config, addrs []string, founding bool) (Place, error) {
	if err := cfg.defaults(); err != nil {
		return Place{}, fmt.Errorf("raft store: %w", err)
	}
	dir, err := datadir.Open(cfg.Dir, datadir.Options{FS: foreign(cfg.FS), NodeName: cfg.NodeName})
	if err != nil {
		return Place{}, judge(err, cfg.Dir)
	}
	defer dir.Close()
	node := dir.Node()
	addrs = slices.Clone(addrs)
	for _, known := range node.Peers {
		// It belonged to a cluster, and left to join again.
		founding = false
		if !slices.Contains(addrs, known) {
			addrs = append(addrs, known)
		}
	}
	addrs = slices.DeleteFunc(addrs, func(a string) bool { return a == cfg.PeerAddr })
	if !dir.New() || len(addrs) == 0 {
		return Place{}, nil
	}
	e := entering{cfg: &cfg, addrs: addrs, founding: founding, key: node.JoinKey, began: cfg.Now(), said: make(map[string]string)}
	place, err := e.run(ctx)
	if err == nil {
		cfg.Logger.Info("the node belongs to a cluster", "cluster", place.Cluster, "member", place.ID)
	}
	return place, err
}

// Leave gives up the place that a folder has in its cluster, so that Enter can ask
// for another one: the folder is empty afterwards, but for the node's name and the
// addresses of the others.
func Leave(path, name string) error {
	dir, err := datadir.Open(path, datadir.Options{NodeName: name})
	if err != nil {
		return err
	}
	return errors.Join(dir.Leave(), dir.Close())
}

// Rebuild is Leave for an operator who wants the node to get all from the others. Where these are
// no majority without its vote they have no leader to let it join, and may not even hold what it
// has acknowledged. NODE tells that: log and state may be damaged, or end before the vote was given.
func Rebuild(path, name string) error {
	dir, err := datadir.Open(path, datadir.Options{NodeName: name})
	if err != nil {
		return err
	}
	defer dir.Close()
	if dir.Node().Needed {
		return fmt.Errorf("%w: the other nodes can't go on without the vote of node %q, and may lack what this one has acknowledged: "+
			"keep this folder, and make a new cluster from one of them: quipu node recover", ErrRefused, name)
	}
	return dir.Leave()
}

// Place is a node's in a cluster; the zero value is that of the founder of a new
// one.
type Place struct {
	Cluster datadir.ID
	ID      uint64 // in raft
}

func newPlace() Place { return Place{datadir.NewID(), founder} }

// entering is a node on its way into a cluster.
type entering struct {
	cfg      *Config
	addrs    []string
	founding bool
	key      datadir.ID
	began    time.Time
	said     map[string]string // the last thing logged of each address
}

func (e *entering) run(ctx context.Context) (Place, error) {
	for {
		if place, err := e.round(ctx); err != nil || place != (Place{}) {
			return place, err
		}
		select {
		case <-ctx.Done():
			return Place{}, fmt.Errorf("no cluster let this node join: %s: %w", e.lastSaid(), ctx.Err())
		case <-time.After(askEvery):
		}
	}
}

// round asks every node which cluster it belongs to, then those that belong to one
// to let this node join. The zero place means: not yet.
func (e *entering) round(ctx context.Context) (Place, error) {
	var cluster datadir.ID
	var members []string // of the cluster
	none := 0            // that answered that they belong to no cluster
	var strange error    // the last answer of nodes that will never understand this one
	strangers := 0
	for _, addr := range e.addrs {
		r, err := e.ask(ctx, addr, doWho)
		switch {
		case errors.Is(err, peer.ErrMismatch):
			strange = fmt.Errorf("the one at %s: %w", addr, err)
			strangers++
			e.say("a node is set up otherwise", addr, err.Error())
		case err != nil:
			e.say("a node does not answer", addr, err.Error())
		case r.Cluster == datadir.ID{}:
			if !r.Founding || e.cfg.NodeName < r.Name {
				none++ // of two that would found one, the first by name does
			}
		case len(members) > 0 && r.Cluster != cluster:
			return Place{}, fmt.Errorf("%w: the nodes to join belong to different clusters: the one at %s to %s, the one at %s to %s",
				ErrRefused, members[0], cluster, addr, r.Cluster)
		default:
			cluster, members = r.Cluster, append(members, addr)
		}
	}
	if strangers == len(e.addrs) {
		return Place{}, fmt.Errorf("%w by all nodes to join: %w", ErrRefused, strange)
	}
	if e.founding && none == len(e.addrs) {
		return newPlace(), nil
	}
	for _, addr := range members {
		r, err := e.ask(ctx, addr, doJoin)
		switch {
		case err != nil:
			e.say("a node does not answer", addr, err.Error())
		case r.State == stateRefused:
			return Place{}, fmt.Errorf("join the cluster through %s: %w: %s", addr, ErrRefused, r.Text)
		case r.State == stateDone && r.ID != 0:
			return Place{r.Cluster, r.ID}, nil
		default:
			e.say("joining", addr, r.Text)
		}
	}
	return Place{}, nil
}

func (e *entering) ask(ctx context.Context, addr, do string) (reply, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	return call(ctx, e.cfg.Transport, addr, command{
		Do: do, Name: e.cfg.NodeName, Key: e.key, Peer: e.cfg.PeerAddr, Version: ledger.Newest,
		Waited: e.cfg.Now().Sub(e.began),
	})
}

func (e *entering) say(what, addr, text string) {
	if said := what + " at " + addr + ": " + text; said != e.said[addr] {
		e.said[addr] = said
		e.cfg.Logger.Info(what, "address", addr, "text", text)
	}
}

func (e *entering) lastSaid() string {
	return strings.Join(slices.Sorted(maps.Values(e.said)), "; ")
}
