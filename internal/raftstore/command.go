package raftstore

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/quipudb/quipu/internal/raftstore/datadir"
)

// command is a request from another node to query or change the cluster. Followers forward
// changes to the leader. Commands are idempotent and the leader never blocks on them: it responds
// with statePending until the change has taken effect, and the sender polls.
type command struct {
	Action string `json:"do"`
	Name   string `json:"name,omitempty"`   // the node to act on
	Member uint64 `json:"member,omitempty"` // its raft ID, for actionRepair

	// These fields describe a joining node.
	JoinKey datadir.ID    `json:"key"`               // identifies retries of the same join
	Peer    string        `json:"peer,omitempty"`    // its peer address
	Version uint64        `json:"version,omitempty"` // newest ledger version that it supports
	Waited  time.Duration `json:"waited,omitempty"`  // time spent trying to join; admin.join uses it to detect name conflicts

	Forwarded bool `json:"passed,omitempty"` // prevents forwarding a second time
}

// String describes the command for error messages.
func (c command) String() string {
	if c.Name == "" {
		return c.Action
	}
	return fmt.Sprintf("%s node %q", c.Action, c.Name)
}

// Values of command.Action.
const (
	actionIdentify = "who"    // return the receiver's cluster and raft ID
	actionJoin     = "join"   // add the named node
	actionRemove   = "remove" // remove the named node permanently
	actionTransfer = "lead"   // transfer leadership to the named node
	actionRepair   = "repair" // allow the named node to replace its corrupt data

	actionResetClock = "reset clock" // set log time to the wall clocks
)

// response is the result of a command.
type response struct {
	State string `json:"state"`
	// Reason explains a pending or rejected command.
	Reason  string     `json:"text,omitempty"`
	Cluster datadir.ID `json:"cluster"`
	ID      uint64     `json:"id,omitempty"` // raft ID of the responder, or of the node that joined
	// HasLeader is true if the responder knows a leader.
	HasLeader bool `json:"led,omitempty"`
	// Name and Bootstrap are set only by a StartupHandler, from its fields of the same names.
	Name      string `json:"name,omitempty"`
	Bootstrap bool   `json:"founding,omitempty"`
}

// Values of response.State.
const (
	stateDone     = "done"
	statePending  = "pending"
	stateRejected = "refused"
)

func pendingResponse(reason string) response { return response{State: statePending, Reason: reason} }

func rejectedResponse(format string, args ...any) response {
	return response{State: stateRejected, Reason: fmt.Sprintf(format, args...)}
}

// commandTimeout is how long a sender should wait for one response.
const commandTimeout = 2 * time.Second

// sendCommand sends a command to the node at addr and waits for its response.
func sendCommand(ctx context.Context, t Transport, addr string, c command) (response, error) {
	request, err := json.Marshal(c)
	if err != nil {
		return response{}, err
	}
	data, err := t.Call(ctx, addr, request)
	if err != nil {
		return response{}, err
	}
	var r response
	if err := json.Unmarshal(data, &r); err != nil {
		return response{}, fmt.Errorf("malformed response: %w", err)
	}
	return r, nil
}
