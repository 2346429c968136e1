package replica

import "log/slog"

// Env holds what all components of one store share. Its fields never change.
type Env struct {
	Config    *Config
	Logger    *slog.Logger
	Lifecycle *Lifecycle
	ID        uint64 // this node's raft ID
}
