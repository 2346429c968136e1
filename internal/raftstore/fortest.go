package raftstore

// These functions would be in export_test.go, but the simulation is in another package.

// KillForTest simulates a crash. It releases the store's files and memory without completing batches or
// writing a checkpoint.
func KillForTest(s *Store) error {
	s.lifecycle.Kill()
	s.pipeline.CancelCalls()
	s.cfg.Background.Close()
	return s.replica.Close()
}

// IsSoleVoterForTest reports whether s is its cluster's only voter. Unlike Store.Members, it takes no
// lock, so a file system may call it during a write.
func IsSoleVoterForTest(s *Store) bool { return s.cluster.Membership.SoleVoter() }
