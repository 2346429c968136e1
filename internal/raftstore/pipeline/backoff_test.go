package pipeline

import "testing"

func TestElectionBackoff(t *testing.T) {
	b := electionBackoff{electionTicks: 10}
	elect := func() (withheld int) {
		b.beginElection()
		for !b.tick() {
			withheld++
		}
		return withheld
	}
	for i, want := range []int{0, 20, 40, 80, 160, 160} {
		if got := elect(); got != want {
			t.Errorf("election %d: withheld %d ticks, want %d", i+1, got, want)
		}
	}
	for range electionBackoffTTL * b.electionTicks {
		if !b.tick() {
			t.Fatal("withheld a tick although no election has begun")
		}
	}
	if got := elect(); got != 0 {
		t.Errorf("election after a long partition: withheld %d ticks, want 0", got)
	}
}
