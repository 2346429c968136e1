//go:build integration

package upgrade

// The differential test gives generated requests to a release and to this build. They must store the same bytes, and
// recognize each other's retries. It has four parts:
//
//   - The dumps (this file). The dump runner of each source tree executes the requests with a simulated clock, fixed
//     retentions and the release's ledger version. Every logged and stored byte must be equal, including times.
//   - The handovers (handover_test.go). The real binary of one build takes the requests and is killed. The other opens
//     its directory, tables or backup, and gets the same requests again, which must change nothing.
//   - The files of package persist (persist_test.go), which one build leaves to the other.
//   - The time zone databases (zones_test.go). The release writes under one, and this build reads under others.
//
// These are the computations whose output is stored, with the section of the workload or the part that reaches them:
//
//	store       shard of a tenant                                  tenants, in the handovers
//	store       request IDs, ordinals, fingerprints, decimals      operation-lengths, operations
//	ledger      keys, values, receipts, entries, expiry, checksum  all sections
//	respapi     operations of a command, hashes of scripts         redis
//	metering    series, rollups, packed sums, escaped subjects     event-lengths, events
//	metering    periods, hashes of time zones                      calendars
//	metering    records of UTC offsets                             time zones
//	usage       records, checksums, deadlines, tombstones          event-lengths, events, usage-backfill
//	quota       fingerprints, hashes of attached events            quota-lengths, quotas
//	quotarules  names, periods, holds, reservations, replies       quota-lengths, quotas, calendars
//	otlp        translated names and bounds, overflow series       otlp-names
//	otlp        identities, states, senders, unions, the horizon   otlp-names, otlp-streams
//	otlp        censuses of scraped targets                        otlp-streams
//	scrape      markers of idle series                             otlp-streams
//	accesslog   identities, checksums, marks, counted names        logs
//	raftstore   NODE file, log frames                              handovers
//	tablestore  heads, ring records, roots, blobs, row keys        handovers
//	backupfile  the archive, and the move to other shards          handovers
//	persist     records, translated names, hashes of values        persist

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/mutant"
)

// TestDifferential uses the newest release and a fixed seed, unless QUIPU_SEED is set. The long tier uses every
// release, and a new seed.
func TestDifferential(t *testing.T) {
	seed, releases := uint64(1), recordedReleases(t)
	if e2e.LongTier || os.Getenv("QUIPU_SEED") != "" {
		seed = e2e.RandomSeed(t)
	}
	for _, release := range releases[:e2e.Sized(1, len(releases))] {
		t.Run(release, func(t *testing.T) {
			b := builds{previous: previousBuild(t, release), current: currentBuild(t)}
			t.Run("dumps", func(t *testing.T) { compareDumps(t, b, seed) })
			t.Run("persist", func(t *testing.T) { comparePersist(t, b, seed) })
			t.Run("handovers", func(t *testing.T) { testHandovers(t, b, seed) })
			if slices.Max(b.previous.ledgerVersions(t)) >= store.HistoryVersion { // it also has backfills
				t.Run("time zones", func(t *testing.T) { testZoneDatabases(t, b) })
			}
		})
	}
}

func TestMutantsApply(t *testing.T) { mutant.CheckApply(t) }

// dumpStart is the time at which each section of a dump starts.
var dumpStart = time.Date(2030, 1, 15, 12, 0, 0, 0, time.UTC)

func compareDumps(t *testing.T, b builds, seed uint64) {
	version := slices.Max(b.previous.ledgerVersions(t))
	previous, current := newDumper(t, b.previous), newDumper(t, b.current)
	for _, s := range generate(seed, dumpStart) {
		if s.minVersion > version {
			continue
		}
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			steps := slices.Concat(s.retriable, s.timed)
			want, got := previous.dump(t, steps, version), current.dump(t, steps, version)
			// A dump omits invalid requests, so a mistake in the generator could leave nothing to compare.
			minKept := len(steps) * 3 / 4
			if version < store.HistoryVersion { // requests for later features are invalid too
				minKept = len(steps) / 2
			}
			if kept := strings.Count(want, "\n----\n"); kept < minKept {
				t.Errorf("the release's dump has only %d of the %d steps", kept, len(steps))
			}
			if got != want {
				t.Errorf("the builds differ at ledger version %d; see spec/dump_test.go\n%s", version, difference(got, want))
			}
		})
	}
}

// ledgerVersions returns the versions that a build supports, each of which has a dump.
func (b build) ledgerVersions(t *testing.T) (versions []int) {
	released, _ := filepath.Glob(filepath.Join(b.tree, "spec/testdata/releases/*/version-*.txt"))
	unreleased, _ := filepath.Glob(filepath.Join(b.tree, "spec/testdata/version-*.txt"))
	for _, text := range e2e.Submatches(`version-(\d+)\.txt`, strings.Join(append(released, unreleased...), " ")) {
		version, _ := strconv.Atoi(text)
		versions = append(versions, version)
	}
	if len(versions) == 0 {
		t.Fatalf("the %s build has no dump", b.name)
	}
	return versions
}

// A dumper is the test binary of a build's package spec.
type dumper struct {
	binary   string
	versions []int
}

func newDumper(t *testing.T, b build) dumper {
	d := dumper{binary: filepath.Join(t.TempDir(), "spec.test"), versions: b.ledgerVersions(t)}
	run(t, b.goTool("test", "-c", "-ldflags=-s -w", "-o", d.binary, "./spec"))
	return d
}

// dump returns what the steps log and store. With -rewrite, TestDumps runs the transcripts in its working directory,
// and writes a dump for each version that no release has.
func (d dumper) dump(t *testing.T, steps []step, version int) string {
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "steps.txt"), strings.Join(e2e.MapSlice(steps, step.transcript), ""))
	if err := os.Mkdir(filepath.Join(dir, "testdata"), 0o755); err != nil {
		t.Fatal(err)
	}
	for _, other := range d.versions {
		if other != version {
			writeFile(t, filepath.Join(dir, f("testdata/releases/other/version-%d.txt", other)), "")
		}
	}
	cmd := exec.Command(d.binary, "-rewrite", "-test.run=^TestDumps$/^$") // the subtests would repeat the steps
	cmd.Dir = dir
	run(t, cmd)
	dump, err := os.ReadFile(filepath.Join(dir, f("testdata/version-%d.txt", version)))
	if err != nil {
		t.Fatal(err)
	}
	_, sections, _ := strings.Cut(string(dump), "\n# Section ")
	return sections
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

// difference shows where two dumps first differ, and the start of that step.
func difference(current, previous string) string {
	at := 0
	for at < min(len(current), len(previous)) && current[at] == previous[at] {
		at++
	}
	stepStart := strings.LastIndex(previous[:at], "\n\n") + 1
	from := max(at-200, strings.LastIndex(previous[:at], "\n")+1)
	return f("step: %.600s\ncurrent:  %.400q\nprevious: %.400q", previous[stepStart:], current[from:], previous[from:])
}
