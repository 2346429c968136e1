// Package pipeline runs the raft node. It takes batches through the log into the ledger, and makes
// reads wait for them. Package raftstore defines the terms and invariants.
//
// # Write path
//
// Store.Submit first consults admission, which rejects the batch as not applied if the node cannot
// serve it. An admitted batch passes through the five stages of the pipeline:
//
//	Submit -> proposer -> stepper -> logWriter -> stepper -> applier -> completer -> callback
//	                      (propose)               (commit)
//
// The stages are:
//
//  1. The proposer assigns the sequence number, encodes the batch and keeps it in the outbox for
//     resending. A leader passes the entry to its own stepper; a follower forwards it to the leader.
//  2. The stepper feeds proposals, messages and ticks to raft and distributes raft's output. Entries
//     go out to the followers before the local write starts.
//  3. The logWriter appends all queued entries with one durable write, then acknowledges them.
//  4. The applier applies committed entries to the ledger. Every node applies every entry, so the
//     submitting node computes the results itself. Results are never sent between nodes.
//  5. The completer calls the batch's callback.
//
// Stages have no goroutines. Each has a combiningQueue, which is processed by the goroutine that adds
// work to it. On a single node, a batch therefore commits entirely on its caller's goroutine.
// Background driver tasks take over for large batches, for a slow disk, and when a caller has spent
// too long on other callers' work, so that callers can return to reading their connections. If the node
// has peers, they also run the stages that use the disk.
//
// Backpressure bounds the memory of a node that falls behind. The applier waits while a checkpoint is overdue.
// Once Config.ApplyQueueBytes of committed entries are waiting, the stepper drops the entries that peers send.
//
// # Calls
//
// The leader runs each procedure call (store.Call) and logs only its effects. A batch with calls takes a detour
// between the stepper and raft:
//
//  1. The stepper puts the batch, and every later proposal, in its holdQueue. A follower marks such a batch with
//     its message kind, so other batches are never decoded for this purpose.
//  2. Once the ledger has applied the whole log, all held batches form a round. The evaluator assigns their
//     timestamp and log positions, and passes them to ledger.Evaluate.
//  3. The stepper proposes the round's entries together, and then the proposals that have arrived since. If those
//     include calls, the next hold begins.
//
// The outbox keeps the unevaluated batch, so any leader can evaluate it, and a deposed leader just drops its
// round. The submitting node takes the results from the logged entry. Safety does not depend on the hold: the
// ledger skips an evaluated entry at any other position, and its node then resends it.
//
// While calls keep arriving, the log has one round in flight at a time.
//
// # Locking
//
// Stages 1 to 4 and the evaluator run with a replica.Ref. They acquire locks in this order:
//
//	replica.Ref -> applier.paused -> raftCore.mu or logWriter.mu
//
// The remaining locks protect short in-memory sections of one component. Among them,
// FreshnessTracker.mu is acquired before ReadIndex.mu. Completion callbacks for batches and reads run
// with no lock held.
package pipeline
