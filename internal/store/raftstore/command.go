package raftstore

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
)

// Commands change or ask for the membership. A node that does not lead passes
// them on to the leader. Each may be repeated: the answer is pending until what
// it wants holds, so that nobody waits on the leader's side.

// command is a call of one node to another.
type command struct {
	Do string `json:"do"`
	// Name is the node that is meant; the others are those of a node that joins.
	Name string     `json:"name,omitempty"`
	Key  datadir.ID `json:"key"`
	Peer string     `json:"peer,omitempty"`
	// Version is the newest of the ledger that the node knows.
	Version uint64 `json:"version,omitempty"`
	// Waited is for how long the node that joins has been asking.
	Waited time.Duration `json:"waited,omitempty"`
	// Passed: it came through another member.
	Passed bool `json:"passed,omitempty"`
}

// What a command does.
const (
	doWho    = "who"    // tell which cluster the node belongs to
	doJoin   = "join"   // let the node Name join
	doRemove = "remove" // remove the node Name for good
	doLead   = "lead"   // make the node Name the leader
)

// reply answers a command.
type reply struct {
	State string `json:"state"`
	// Text says why it was refused, or what it waits for.
	Text    string     `json:"text,omitempty"`
	Cluster datadir.ID `json:"cluster"`
	ID      uint64     `json:"id,omitempty"` // of the member that answers, or that joined
	// Led: the cluster has a leader, as far as the member that answers knows.
	Led bool `json:"led,omitempty"`
	// Name and Founding are those of a node without a cluster: Founding says that
	// it is about to found one.
	Name     string `json:"name,omitempty"`
	Founding bool   `json:"founding,omitempty"`
}

// States of a reply.
const (
	stateDone    = "done"
	statePending = "pending"
	stateRefused = "refused"
)

func pending(text string) reply { return reply{State: statePending, Text: text} }

func refused(format string, args ...any) reply {
	return reply{State: stateRefused, Text: fmt.Sprintf(format, args...)}
}

// call asks the node at an address.
func call(ctx context.Context, t Transport, addr string, c command) (reply, error) {
	request, err := json.Marshal(c)
	if err != nil {
		return reply{}, err
	}
	data, err := t.Call(ctx, addr, request)
	if err != nil {
		return reply{}, err
	}
	var r reply
	if err := json.Unmarshal(data, &r); err != nil {
		return reply{}, fmt.Errorf("malformed answer: %w", err)
	}
	return r, nil
}
