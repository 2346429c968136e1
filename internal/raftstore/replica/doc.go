// Package replica owns one node's copy of the replicated state: its data directory, log and ledger.
// Installing a snapshot replaces the log and the ledger, so other packages use them through a [Ref].
//
// The package also has what all higher layers share: the [Config], the [Lifecycle], and the errors that
// describe corruption. Package raftstore defines the terms and invariants.
package replica
