package sim

import (
	"testing"
	"time"
)

// TestDamageSeeds combines damage with crashes, which the seeds of TestSeeds rarely do.
func TestDamageSeeds(t *testing.T) {
	faults := []string{"bit-flip", "truncation", "missing-file", "damaged-quorum", "power"}
	for seed := uint64(1); seed <= shortOr(2, 8); seed++ {
		if r, err := runSeed(t, Config{Seed: seed, Faults: faults}); err != nil {
			t.Errorf("%v\n%+v", err, r)
		}
	}
}

// TestOneRepairAtATime checks that every node of a damaged minority is repaired, and that no repair starts
// before the previous one has ended.
func TestOneRepairAtATime(t *testing.T) {
	forEachScenario(t, func(t *testing.T, s *Sim) {
		minority := s.nodes[:len(s.nodes)/2]
		s.after(0, func() {
			for _, n := range minority {
				n.crash(withoutPowerLoss, time.Millisecond)
				n.damage(missingFile, "data/wal/END")
			}
		})
		s.runFor(10 * time.Millisecond)
		repaired := func() bool {
			running := 0
			for _, n := range s.nodes {
				if _, err := n.disk.Stat("data/before-repair"); err == nil {
					running++
				}
			}
			if running > 1 {
				s.fail("%d repairs are running", running)
			}
			return running == 0 && !s.anyDamaged()
		}
		if !s.runUntil(s.now+time.Minute, repaired) {
			t.Fatal(s.firstFailure("%s", s.unhealthyReason()))
		}
	})
}
