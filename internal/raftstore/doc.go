// Package raftstore implements the embedded store: a ledger replicated by a Raft log. Every node
// satisfies the contract of package store, whether or not it is the leader.
//
// A cluster has at most five voters. The leader promotes learners and evicts dead voters only to reach
// three or five voters, or to replace a dead voter with a learner. Removing a voter can leave two or
// four. An evicted voter becomes a learner, and keeps its identity and its data.
//
// The scripts in internal/testutil/sim/testdata/stories show a commit, a failover, a repair and more.
//
// # Terms
//
//   - The ledger is the state machine. A checkpoint persists it, so that the log can be truncated.
//     A snapshot is a copy of a checkpoint's files.
//   - A batch is a commit batch (store.Batch), not a client's batch request. An entry is a Raft log
//     entry, and holds at most one batch.
//   - A member is a node that belongs to the cluster, as a voter or a learner. Its peers are the other
//     members. Raft ID 0 means none.
//   - A sole voter is the only voter of its cluster, which may also have learners. A single node has
//     no peers at all.
//   - An incarnation is one run of a node, from Open until it closes or crashes. Batches get
//     consecutive sequence numbers within their incarnation.
//   - A begin entry registers an incarnation in the log. The incarnation is active, and may accept
//     writes, once its node has applied that entry. It is confirmed once the node has also saved the
//     entry's index in NODE, the data directory's metadata file.
//   - The ledger version selects the rules for applying entries. The leader raises it when an
//     operator finishes an upgrade.
//   - Log time is the replicated clock, advanced by the timestamps of log entries. A rewind sets it
//     back after a wrong clock has moved it ahead.
//   - A tick is Raft's unit of time, and lasts Config.TickInterval.
//   - A node is partitioned once it has known no leader for half of Config.Deadline.
//   - To drive the pipeline is to run its stages on the calling goroutine.
//
// ARCHITECTURE.md lists the invariants.
//
// # Layers
//
// Each subpackage imports only those earlier in this list. To follow a write, start with pipeline.
//
//	wal, datadir  the log's files, and the data directory
//	logclock      timestamps for new entries
//	replica       the open log and ledger; the configuration; whether the store has failed
//	cluster       the leader, the members, and the protocol between them
//	snapshot      checkpoints, log truncation and snapshot transfers
//	health        detects that this node is slow or lags
//	pipeline      the raft node, the write path and linearizable reads
//
// This package connects the layers in Store.wire, and holds the components that use several of them:
//
//	admission        decides whether the node accepts writes
//	localReader      reads the local ledger
//	receiver         dispatches the peers' messages
//	ticker           triggers raft ticks, retries and timeouts
//	statusExchange   exchanges clocks, progress and checksums
//	admin            executes join, remove and leadership transfer commands
//	reconciler       evicts dead voters and promotes learners
//	sweeper          removes expired names
//	timekeeper       compares log time with the wall clocks, and resets it
//	scrubber         verifies all stored data
//	repairRequester  asks the leader's repairGranter to let this node replace corrupt data
//
// Each component lists its dependencies in its first group of fields, followed by the state that it
// owns. It uses the log and the ledger through a replica.Ref, which it acquires before its own locks.
//
// All recurring work runs as tasks of package background, so that a simulation can run it
// deterministically. A task's step method does one round of work and returns the delay until the next.
// Waking a task cuts that delay short. These steps are unrelated to the stepper, which is named after
// raft's Step method.
package raftstore
