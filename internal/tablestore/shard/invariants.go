package shard

import "fmt"

// checkCommitted checks the state whose results the committer is about to release. commits is the number of records
// that its cycle has appended. It runs only if invariants.Enabled.
func (c *committer) checkCommitted(commits uint64) {
	if commits > 1 {
		panic(fmt.Sprintf("tablestore: invariant 2: one cycle has appended %d records", commits))
	}
	applied, _ := c.ledger.Applied()
	if committed, _ := c.ledger.CheckpointIndex(); committed != applied {
		panic(fmt.Sprintf("tablestore: invariant 3: a response may show entry %d, but the last commit ends at entry %d",
			applied, committed))
	}
}
