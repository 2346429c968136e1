package sim

import (
	"bytes"
	"flag"
	"fmt"
	"strings"
	"testing"
	"testing/cryptotest"

	"github.com/quipudb/quipu/internal/testutil/mutant"
)

var faultsFlag = flag.String("faults", "", "comma-separated kinds of faults to inject (default: chosen by the seed)")

// runSeed runs one simulation. It also seeds crypto/rand, the source of Raft's election timeouts and
// of the IDs in data directories.
func runSeed(t *testing.T, cfg Config) (Report, error) {
	cryptotest.SetGlobalRandom(t, cfg.Seed)
	if *faultsFlag != "" {
		cfg.Faults = strings.Split(*faultsFlag, ",")
	}
	return Run(cfg)
}

// shortOr returns short if the tests run with -short, and full otherwise. The integration tier runs
// this package at full size.
func shortOr(short, full uint64) uint64 {
	if testing.Short() {
		return short
	}
	return full
}

// TestDeterminism checks that two runs with the same seed are identical.
func TestDeterminism(t *testing.T) {
	for seed := uint64(1); seed <= shortOr(1, 3); seed++ {
		var logs [2]bytes.Buffer
		var reports [2]Report
		for i := range reports {
			var err error
			if reports[i], err = runSeed(t, Config{Seed: seed, Log: &logs[i]}); err != nil {
				t.Errorf("seed %d: %v", seed, err)
			}
		}
		if reports[0] == reports[1] {
			continue
		}
		a, b := strings.Split(logs[0].String(), "\n"), strings.Split(logs[1].String(), "\n")
		for i := range min(len(a), len(b)) {
			if a[i] != b[i] {
				t.Fatalf("seed %d: traces diverge at line %d:\n%s\n%s", seed, i+1, a[i], b[i])
			}
		}
		t.Fatalf("seed %d: second run: got %+v, want %+v", seed, reports[1], reports[0])
	}
}

// TestSeeds checks that the simulation passes for a fixed set of seeds.
func TestSeeds(t *testing.T) {
	partialSums := false
	for seed := uint64(100); seed < 100+shortOr(5, 30); seed++ {
		r, err := runSeed(t, Config{Seed: seed})
		if err != nil {
			t.Errorf("%v\n%+v\n%s", err, r, replayHint(seed))
		}
		partialSums = partialSums || r.PartialSums
	}
	if !partialSums {
		t.Error("no node cached only a part of its sums, which tests too little")
	}
}

// TestClockSeeds combines wrong clocks with restarts, which the seeds of TestSeeds rarely do.
func TestClockSeeds(t *testing.T) {
	faults := []string{"clock", "blackout", "rolling-restart", "transfer"}
	for seed := uint64(1); seed <= shortOr(1, 5); seed++ {
		if r, err := runSeed(t, Config{Seed: seed, Faults: faults}); err != nil {
			t.Errorf("%v\n%+v", err, r)
		}
	}
}

func replayHint(seed uint64) string {
	return fmt.Sprintf("replay: make sim SEED=%d", seed)
}

// TestMutantsApply checks that every mutant still matches the source.
func TestMutantsApply(t *testing.T) { mutant.CheckApply(t) }
