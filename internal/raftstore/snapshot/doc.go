// Package snapshot keeps the log short, and helps the members that have fallen behind its start.
//
// The [Checkpointer] saves the ledger, and truncates the log. A member that needs truncated entries uses
// its [Fetcher] to download a checkpoint from another member's [Server]. The [Reclaimer] frees the disk
// space of deleted data. Package raftstore defines the terms and invariants.
package snapshot
