package tablestore

import "github.com/quipudb/quipu/internal/store/tablestore/redo"

// CallStats are figures of one kind of calls to the database since the start.
type CallStats struct {
	Call              string
	Calls, Partitions uint64
	Failed, Unknown   uint64
	Microseconds      uint64
}

// Stats are figures since the start.
type Stats struct {
	Calls []CallStats
	Lives int // of nodes that have not ended
	// Log is nil where spread counters are written to their partitions at once.
	Log *redo.Stats
}

// Stats returns the store's figures.
func (s *Store) Stats() Stats {
	var st Stats
	for i := range s.table.calls {
		f := &s.table.calls[i]
		st.Calls = append(st.Calls, CallStats{
			Call: callNames[i], Calls: f.calls.Load(), Partitions: f.partitions.Load(),
			Failed: f.failed.Load(), Unknown: f.unknown.Load(), Microseconds: f.microseconds.Load(),
		})
	}
	for _, l := range s.registry.List() {
		if l.Ending == 0 {
			st.Lives++
		}
	}
	if s.logs != nil {
		log := s.logs.Stats()
		st.Log = &log
	}
	return st
}
