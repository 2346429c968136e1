package memberlease

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"
)

// Membership is what a node tells of its cluster (GET /v1/nodes), as far as it is
// used here.
type Membership struct {
	Leader string   `json:"leader"`
	Nodes  []Member `json:"nodes"`
}

// Member is one node of a Membership.
type Member struct {
	Name        string `json:"name"`
	Role        string `json:"role"`  // leader, voter or learner; equal where all count in a database
	State       string `json:"state"` // alive, dead or unknown
	HTTP        string `json:"http"`
	Incarnation string `json:"incarnation"`
}

// leaderless reports whether nobody tells who lives: nodes that have lost their leader
// may take all others for dead. Those that count in a database never had one, and read
// there who lives.
func (m *Membership) leaderless() bool {
	return m.Leader == "" && !slices.ContainsFunc(m.Nodes, func(n Member) bool { return n.Role == equal })
}

const (
	alive = "alive"
	dead  = "dead"
	equal = "equal"

	// askTimeout bounds the question to one node: one that hangs must not keep the
	// others' answers back for long.
	askTimeout    = 2 * time.Second
	maxAnswerByte = 1 << 20
)

// Members asks the nodes of a cluster for its membership. It is safe for
// concurrent use.
type Members struct {
	client *http.Client
	mu     sync.Mutex
	nodes  []string // host:port of HTTP, the one to ask first at the front
}

// NewMembers returns Members that ask the nodes at these addresses (host:port of
// HTTP).
func NewMembers(client *http.Client, nodes ...string) *Members {
	return &Members{client: client, nodes: slices.Clone(nodes)}
}

// Ask returns what the first node says that knows who lives. The leader, whose word is
// the newest, is asked first next time.
func (m *Members) Ask(ctx context.Context) (*Membership, error) {
	m.mu.Lock()
	nodes := slices.Clone(m.nodes)
	m.mu.Unlock()
	errs := []error{errors.New("no node tells of a cluster with a leader")}
	for _, node := range nodes {
		told, err := m.ask(ctx, node)
		if err == nil && told.leaderless() {
			err = errors.New("it hears no leader")
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", node, err))
			continue
		}
		first := node
		for _, n := range told.Nodes {
			if n.Name == told.Leader && slices.Contains(nodes, n.HTTP) {
				first = n.HTTP
			}
		}
		m.prefer(first)
		return told, nil
	}
	return nil, errors.Join(errs...)
}

func (m *Members) prefer(node string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	i := slices.Index(m.nodes, node)
	m.nodes[0], m.nodes[i] = m.nodes[i], m.nodes[0]
}

func (m *Members) ask(ctx context.Context, node string) (*Membership, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+node+"/v1/nodes", nil)
	if err != nil {
		return nil, err
	}
	resp, err := m.client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, errors.New(resp.Status)
	}
	told := new(Membership)
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxAnswerByte)).Decode(told); err != nil {
		return nil, fmt.Errorf("read its answer: %w", err)
	}
	return told, nil
}
