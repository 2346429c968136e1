package sim

import (
	"encoding/json"
	"fmt"
	"strings"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/quipudb/quipu/internal/store"
)

// These message kinds must match the constants in package raftstore.
const (
	kindRaft   = 1
	kindStatus = 3
	kindChunk  = 6
	kindProbe  = 8
)

// describe formats a message for the trace.
func describe(m message) string {
	switch m.kind {
	case kindRaft:
		r := new(raftpb.Message)
		if proto.Unmarshal(m.payload, r) == nil {
			return raft.DescribeMessage(r, func(b []byte) string { return fmt.Sprintf("%d bytes", len(b)) })
		}
	case kindProbe:
		return "probe " + string(m.payload)
	case kindStatus:
		var p map[string]any
		if json.Unmarshal(m.payload, &p) == nil {
			return fmt.Sprintf("status report %v", p)
		}
	}
	return fmt.Sprintf("message of kind %d, %d bytes", m.kind, len(m.payload))
}

// grantedVote returns the term in which a message grants a vote, or 0 for any other message.
func grantedVote(m message) (term uint64) {
	if m.kind != kindRaft {
		return 0
	}
	r := new(raftpb.Message)
	if proto.Unmarshal(m.payload, r) != nil || r.GetType() != raftpb.MsgVoteResp || r.GetReject() {
		return 0
	}
	return r.GetTerm()
}

func describeResults(ops []store.Op, results []store.Result) string {
	var b strings.Builder
	for i, op := range ops {
		r := results[i]
		fmt.Fprintf(&b, " %v %s%s %d: %v %d", op.Kind, op.Name, op.Member, op.Value.Floor(), r.Code, r.Value.Floor())
		if r.Replayed {
			b.WriteString(" replayed")
		}
	}
	return b.String()
}
