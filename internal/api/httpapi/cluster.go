package httpapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// Cluster is what the routes about nodes call.
type Cluster interface {
	// Nodes lists the cluster's nodes by name.
	Nodes() []Node
	// NodeCounters reads the counters that a node keeps of itself, alive or dead, by
	// name; none if there never was such a node.
	NodeCounters(ctx context.Context, from store.Reader, node string) (map[string]int64, error)
	// RemoveNode takes a node out of the cluster for good, TransferTo makes it the
	// leader. They return when it is done.
	RemoveNode(ctx context.Context, node string) error
	TransferTo(ctx context.Context, node string) error
	// Backup writes all that was acknowledged before the call.
	Backup(ctx context.Context, w io.Writer) error
}

// ErrRefused: the cluster, or a tenant, can't be changed so.
var ErrRefused = errors.New("the change was refused")

// Nodes is the answer of GET /v1/nodes.
type Nodes struct {
	Leader string `json:"leader" doc:"Name of the leader, empty if this node knows of none."`
	Nodes  []Node `json:"nodes" nullable:"false"`
}

// Node is a node of the cluster, as the one sees it that is asked.
type Node struct {
	Name        string `json:"name"`
	ID          uint64 `json:"id" doc:"Its number in the cluster, another one after each join. Where the nodes are equal: of its last start, with gaps."`
	Role        string `json:"role" enum:"leader,voter,learner,equal" doc:"equal: the nodes count in a database, where nobody leads."`
	State       string `json:"state" enum:"alive,dead,unknown" doc:"unknown: it was not heard since this node started."`
	Lease       string `json:"lease,omitempty" enum:"held,ended,unknown" doc:"What etcd or ZooKeeper tells of it, if that detects failures; unknown: it does not answer."`
	Peer        string `json:"peer,omitempty" doc:"Address for other nodes."`
	HTTP        string `json:"http,omitempty"`
	RESP        string `json:"resp,omitempty"`
	Incarnation string `json:"incarnation" doc:"Id of its last start."`
	Applied     uint64 `json:"appliedEntry" doc:"The last entry of the log that it said to have applied."`
	Lag         uint64 `json:"lagEntries" doc:"How many entries it lacked when it said so; of one that is not alive, how many it lacks now."`
	LastSeenMs  int64  `json:"lastSeenMs" doc:"How long ago it was heard, -1 if that is not known."`
	Version     string `json:"version,omitempty" doc:"The program that it runs."`
}

// NodeCounters is the answer of GET /v1/nodes/{node}/counters.
type NodeCounters struct {
	Node     string           `json:"node"`
	Counters map[string]int64 `json:"counters" doc:"By name, over all lives of the node."`
	StaleJSON
}

func (s *Server) clusterTable() []route {
	const node = "/v1/nodes/{node}"
	return []route{
		{method: "GET", path: "/v1/nodes", id: "listNodes", tag: "cluster", summary: "List the cluster's nodes as this one sees them.", handler: s.nodes, answer: Nodes{}},
		{method: "GET", path: node + "/counters", id: "nodeCounters", tag: "cluster", summary: "Read the counters that a node keeps of itself, alive or dead.", handler: s.nodeCounters, query: readQuery, answer: NodeCounters{}, refusals: []int{http.StatusNotFound}},
		{method: "DELETE", path: node, id: "removeNode", tag: "cluster", summary: "Remove a node from the cluster for good.", handler: s.removeNode, answer: changedNode{}, refusals: []int{http.StatusNotFound, http.StatusConflict}},
		{method: "POST", path: node + "/transfer", id: "transferLeadership", tag: "cluster", summary: "Make a node the leader.", handler: s.changeNode(s.cfg.Cluster.TransferTo), answer: changedNode{}, refusals: []int{http.StatusConflict}},
		{method: "GET", path: "/v1/backup", id: "backup", tag: "cluster", summary: "Get a consistent backup of everything, as a tar archive for quipu restore.", handler: s.backup, text: true},
	}
}

// backup sends a backup. Once it has begun an error can only cut it off: a backup
// that is not whole says so when it is restored.
func (s *Server) backup(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/x-tar")
	sent := &timedWriter{w: w, control: http.NewResponseController(w), stall: s.cfg.ReadTimeout}
	err := s.cfg.Cluster.Backup(r.Context(), sent)
	switch {
	case err == nil:
	case !sent.begun:
		fail(w, r, err)
	default:
		s.cfg.Logger.Error("a backup was cut off", "error", err)
		panic(http.ErrAbortHandler)
	}
}

// timedWriter gives each write its own time: a backup may take as long as it does,
// but its reader must go on taking it.
type timedWriter struct {
	w       io.Writer
	control *http.ResponseController
	stall   time.Duration
	begun   bool
}

func (t *timedWriter) Write(p []byte) (int, error) {
	t.begun = true
	t.control.SetWriteDeadline(time.Now().Add(t.stall))
	return t.w.Write(p)
}

func (s *Server) nodes(w http.ResponseWriter, r *http.Request) {
	answer := Nodes{Nodes: s.cfg.Cluster.Nodes()}
	for _, n := range answer.Nodes {
		if n.Role == "leader" {
			answer.Leader = n.Name
		}
	}
	writeJSON(w, r, http.StatusOK, answer)
}

func (s *Server) nodeCounters(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), s.cfg.Deadline)
	defer cancel()
	name := r.PathValue("node")
	from, age := s.reader(w, r)
	switch counters, err := s.cfg.Cluster.NodeCounters(ctx, from, name); {
	case err != nil:
		w.Header().Del("Age")
		fail(w, r, err)
	case len(counters) == 0:
		noNode(w, r, name)
	default:
		writeJSON(w, r, http.StatusOK, NodeCounters{name, counters, age})
	}
}

func refused(err error) problem {
	return problem{
		Type: problemPrefix + "refused", Title: http.StatusText(http.StatusConflict), Status: http.StatusConflict, Detail: err.Error(),
		Outcome: quipu.NotApplied.String(),
	}
}

// mayCome is the end of a change that was begun, and failed or took too long.
func mayCome(err error) error {
	return &quipu.Error{Code: quipu.CodeUnknown, Message: "the change may still come; ask again", Cause: err}
}

type changedNode struct {
	Node string `json:"node"`
}

// removeNode answers 404 where a name is wrong: a node that was removed before, by a request
// whose answer was lost, has left its counters.
func (s *Server) removeNode(w http.ResponseWriter, r *http.Request) {
	name := r.PathValue("node")
	if !slices.ContainsFunc(s.cfg.Cluster.Nodes(), func(n Node) bool { return n.Name == name }) {
		reader, _ := s.cfg.Backend.Stale()
		ctx, cancel := context.WithTimeout(r.Context(), s.cfg.Deadline)
		defer cancel()
		if counters, err := s.cfg.Cluster.NodeCounters(ctx, reader, name); err == nil && len(counters) == 0 {
			noNode(w, r, name)
			return
		}
	}
	s.changeNode(s.cfg.Cluster.RemoveNode)(w, r)
}

func noNode(w http.ResponseWriter, r *http.Request, name string) {
	notFound(w, r, fmt.Sprintf("there is no node %q, and never was", name))
}

// changeNode runs a change of the membership. It may be repeated: what holds
// already is done.
func (s *Server) changeNode(change func(context.Context, string) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), s.cfg.Deadline)
		defer cancel()
		name := r.PathValue("node")
		err := func() error {
			defer s.guard()
			return change(ctx, name)
		}()
		if errors.Is(err, context.DeadlineExceeded) {
			err = mayCome(err)
		}
		switch {
		case errors.Is(err, ErrRefused):
			writeProblem(w, r, refused(err))
		case err != nil:
			fail(w, r, err)
		default:
			writeJSON(w, r, http.StatusOK, changedNode{name})
		}
	}
}
