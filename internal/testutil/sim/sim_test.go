package sim

import (
	"bytes"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"testing/cryptotest"
	"time"
)

var (
	seconds = flag.Int("seconds", 0, "run fresh seeds for so long")
	seed    = flag.Uint64("seed", 0, "run this seed alone, telling what happens")
	first   = flag.Uint64("first", 0, "the first of the fresh seeds; 0 is a random one")
	kindsOf = flag.String("faults", "", "only these kinds of faults, with commas between them")
)

// run runs one seed. Raft draws its election timeouts, and folders their ids, from
// crypto/rand.
func run(t *testing.T, cfg Config) (Report, error) {
	cryptotest.SetGlobalRandom(t, cfg.Seed)
	if *kindsOf != "" {
		cfg.Faults = strings.Split(*kindsOf, ",")
	}
	return Run(cfg)
}

// TestRepeatable: one seed run twice gives the same run.
func TestRepeatable(t *testing.T) {
	for seed := uint64(1); seed <= 3; seed++ {
		var logs [2]bytes.Buffer
		var reports [2]Report
		for i := range reports {
			var err error
			if reports[i], err = run(t, Config{Seed: seed, Log: &logs[i]}); err != nil {
				t.Errorf("seed %d: %v", seed, err)
			}
		}
		if reports[0] == reports[1] {
			continue
		}
		a, b := strings.Split(logs[0].String(), "\n"), strings.Split(logs[1].String(), "\n")
		for i := range min(len(a), len(b)) {
			if a[i] != b[i] {
				t.Fatalf("seed %d: the runs differ from line %d on:\n%s\n%s", seed, i+1, a[i], b[i])
			}
		}
		t.Fatalf("seed %d: %+v, then %+v", seed, reports[0], reports[1])
	}
}

// TestSeeds runs what always runs.
func TestSeeds(t *testing.T) {
	seeds := uint64(30)
	if testing.Short() {
		seeds = 4
	}
	for seed := uint64(100); seed < 100+seeds; seed++ {
		if r, err := run(t, Config{Seed: seed}); err != nil {
			t.Errorf("%v\n%+v\n%s", err, r, replay(seed))
		}
	}
}

func replay(seed uint64) string {
	return fmt.Sprintf("replay: make sim SEED=%d", seed)
}

// TestSeed runs the seed that was given, in words.
func TestSeed(t *testing.T) {
	if *seed == 0 {
		t.Skip("no -seed")
	}
	r, err := run(t, Config{Seed: *seed, Log: os.Stdout})
	fmt.Printf("%+v\n", r)
	if err != nil {
		t.Fatal(err)
	}
}

// TestFresh runs fresh seeds for the time given.
func TestFresh(t *testing.T) {
	if *seconds == 0 {
		t.Skip("no -seconds")
	}
	end := time.Now().Add(time.Duration(*seconds) * time.Second)
	next := *first
	if next == 0 {
		next = rand.Uint64N(1 << 40)
	}
	var runs, steps int
	var virtual time.Duration
	for ; time.Now().Before(end); next++ {
		r, err := run(t, Config{Seed: next})
		runs, steps, virtual = runs+1, steps+int(r.Steps), virtual+r.Virtual
		if err != nil {
			fmt.Println()
			t.Fatalf("%v\n%+v\n%s", err, r, replay(next))
		}
		fmt.Printf("\r%d clusters, %v of their time, %d million events; %v left   ", runs, virtual.Round(time.Second), steps/1e6, time.Until(end).Round(time.Second))
	}
	fmt.Println()
}
