package measure

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/internal/network/freeport"
)

// Cluster is several nodes that count together.
type Cluster struct {
	Nodes []*Node
	names []string
}

// StartCluster starts n nodes and waits until all of them vote.
func StartCluster(ctx context.Context, binary, dir string, n int, flags ...string) (*Cluster, error) {
	c := &Cluster{}
	peers := make([]string, n)
	for i := range peers {
		var err error
		if peers[i], err = freeport.Addr(); err != nil {
			return nil, err
		}
	}
	for i, peer := range peers {
		others := slices.Delete(slices.Clone(peers), i, i+1)
		mine := append([]string{"--peer", peer, "--join", strings.Join(others, ",")}, flags...)
		if i == 0 {
			mine = append(mine, "--bootstrap")
		}
		name := fmt.Sprint("n", i+1)
		node, err := newNode(binary, dir, name, mine)
		if err == nil {
			err = node.launch()
		}
		if err != nil {
			return nil, errors.Join(err, c.Stop())
		}
		c.Nodes, c.names = append(c.Nodes, node), append(c.names, name)
	}
	for _, node := range c.Nodes {
		if err := node.ready(ctx); err != nil {
			return nil, errors.Join(err, c.Stop())
		}
	}
	for ctx.Err() == nil {
		if roles, err := c.roles(c.Nodes[0]); err == nil && len(roles) == n && !slices.Contains(roles, "learner") && slices.Contains(roles, "leader") {
			return c, nil
		}
		time.Sleep(10 * time.Millisecond)
	}
	return nil, errors.Join(ctx.Err(), c.Stop())
}

// Stop ends all nodes in order.
func (c *Cluster) Stop() error {
	for _, n := range c.Nodes {
		n.Stop()
	}
	return nil
}

// CPUSeconds is what all nodes have used of all processors.
func (c *Cluster) CPUSeconds() float64 {
	sum := 0.0
	for _, n := range c.Nodes {
		sum += n.CPUSeconds()
	}
	return sum
}

// Leader returns the place of the node that leads, as another one that lives says.
func (c *Cluster) Leader(ctx context.Context, except int) (int, error) {
	for ctx.Err() == nil {
		for i, n := range c.Nodes {
			if i == except {
				continue
			}
			if roles, err := c.roles(n); err == nil {
				if at := slices.Index(roles, "leader"); at >= 0 && at != except {
					return at, nil
				}
			}
		}
		time.Sleep(5 * time.Millisecond)
	}
	return 0, ctx.Err()
}

// roles returns the members' roles as one of them sees them, in the nodes' order.
func (c *Cluster) roles(from *Node) ([]string, error) {
	client := http.Client{Timeout: time.Second}
	r, err := client.Get("http://" + from.HTTP + "/v1/nodes")
	if err != nil {
		return nil, err
	}
	defer r.Body.Close()
	var list struct{ Nodes []struct{ Name, Role string } }
	if err := json.NewDecoder(r.Body).Decode(&list); err != nil {
		return nil, err
	}
	roles := make([]string, len(c.names))
	for _, n := range list.Nodes {
		if at := slices.Index(c.names, n.Name); at >= 0 {
			roles[at] = n.Role
		}
	}
	return slices.DeleteFunc(roles, func(r string) bool { return r == "" }), nil
}
