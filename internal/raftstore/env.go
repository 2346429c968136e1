package raftstore

import "log/slog"

// env holds what all components of one store share. Its fields never change.
type env struct {
	cfg       *Config
	logger    *slog.Logger
	lifecycle *lifecycle
	id        uint64 // this node's raft ID
}
