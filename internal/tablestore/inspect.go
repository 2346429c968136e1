package tablestore

import (
	"context"
	"slices"
	"time"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/tablestore/table"
)

// Heartbeats support the check of the database (see table.Inspector) in two ways. They pass the memos of findings on to
// other nodes and to later runs, and they show which nodes lack the new findings.

// ReadMemos returns the memos that the nodes have published last, even if all nodes are down.
func ReadMemos(ctx context.Context, db table.Heartbeats) ([]string, error) {
	members, err := readMembers(ctx, db)
	return latestMemos(members), err
}

// Memos is like ReadMemos, but does not access the database. It omits this node's own.
func (s *Store) Memos() []string {
	members := slices.Clone(s.members.view().members)
	for i := range members {
		if members[i].Node == s.self.Node {
			members[i].Memos = nil
		}
	}
	return latestMemos(members)
}

// latestMemos ignores old heartbeats, because a node that was down may have missed the end of a finding.
func latestMemos(members []member) (memos []string) {
	var latest int64
	for _, e := range members {
		latest = max(latest, e.timestamp)
	}
	for _, e := range members {
		replaced := slices.ContainsFunc(members, func(o member) bool { return o.Node == e.Node && o.Epoch > e.Epoch })
		if !replaced && latest-e.timestamp <= DefaultFailureTimeout.Milliseconds() {
			memos = append(memos, e.Memos...)
		}
	}
	slices.Sort(memos)
	return slices.Compact(memos)
}

// newFindingsVersion is the highest ledger version of the first release that has the findings with table.Finding.New.
const newFindingsVersion = 4

// FindOlderNode returns the name of a live node of release 0.3.0 or earlier, or "". The call only reads. It takes up to
// failureTimeout if such a node has died without a shutdown.
func FindOlderNode(ctx context.Context, db table.Heartbeats, failureTimeout time.Duration) (string, error) {
	older, err := findLive(ctx, db, failureTimeout, func(e *member) bool { return e.LedgerVersion < newFindingsVersion })
	if older == nil {
		return "", err
	}
	return older.Node, nil
}

// findLive returns a selected member that writes heartbeats, or nil. It takes up to failureTimeout if a selected member
// has died without a shutdown.
func findLive(
	ctx context.Context, db table.Heartbeats, failureTimeout time.Duration, selected func(*member) bool,
) (*member, error) {
	first := make(map[uint64]int64) // timestamps by process
	for range failureRounds + 1 {
		members, err := readMembers(ctx, db)
		if err != nil {
			return nil, err
		}
		members = slices.DeleteFunc(members, func(e member) bool { return e.Stopped || !selected(&e) })
		if len(members) == 0 {
			break
		}
		for _, e := range members {
			if timestamp, seen := first[e.ID]; !seen {
				first[e.ID] = e.timestamp
			} else if e.timestamp > timestamp {
				return &e, nil
			}
		}
		if !background.Sleep(ctx, failureTimeout/failureRounds) {
			return nil, ctx.Err()
		}
	}
	return nil, nil
}
