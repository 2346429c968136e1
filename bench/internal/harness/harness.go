// Package harness runs benchmark scenarios. It starts servers, generates load, verifies counts and prints results
// in the format that benchstat reads. CPU and memory readings come from /proc, so they are zero except on Linux.
//
// Any failure ends the program through [Fatalf], which first stops all servers. Scenarios therefore handle no errors.
package harness

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"
)

var (
	quipuFlag    = flag.String("quipu", "", "quipu `binary` (default bin/quipu)")
	baselineFlag = flag.String("baseline", "",
		"another quipu `binary` to compare with; omits the cases for other products")
	runFlag     = flag.String("run", "", "run only the cases whose names match this `regexp`")
	skipFlag    = flag.String("skip", "^$", "omit the cases whose names match this `regexp`")
	roundsFlag  = flag.Int("rounds", 0, "number of rounds (default: depends on the scenario)")
	scaleFlag   = flag.Float64("scale", 1, "factor for sizes and durations; 0.01 checks quickly that a scenario works")
	seedFlag    = flag.Uint64("seed", 1, "seed for the inputs of the scenarios features, month and otlp")
	recordFlag  = flag.Bool("record", false, "save the results of each scenario in "+ResultsDir)
	profileFlag = flag.String("profile", "", "`directory` for CPU profiles of the first node, one per second of load")
)

// ResultsDir holds the recorded results, with one file per scenario. It is relative to the repository's root.
const ResultsDir = "bench/results"

// A Scenario is a group of cases that take turns, so that a change in the machine's speed affects them equally.
type Scenario struct {
	Name, Summary string
	// Rounds is the default number of times that each case runs.
	Rounds int
	// WarmUp adds a first round that is not reported.
	WarmUp bool
	// Isolated runs the scenario in its own network namespace, whose settings it may change. This requires root.
	Isolated bool
	// TestOnly marks a scenario that has no published results. The argument "all" omits it.
	TestOnly bool
	// Define adds the cases. It must not start anything, because some cases may not be selected. Use
	// [sync.OnceValue] for servers that outlive a run. They are stopped at the end of the scenario.
	Define func(*Build)
	// Summarize, if not nil, turns the results of a run without -baseline into a text for standard error.
	Summarize func(results string) string
}

// Metrics holds the results of one run of a case, by unit.
type Metrics map[string]float64

// A Build is a quipu binary and the cases that measure it.
type Build struct {
	// Binary is the path of the executable.
	Binary string
	// Cases lists the cases in the order in which they run.
	Cases []*Case
	label string
}

// A Case is one measurement.
type Case struct {
	// Name consists of key=value pairs that are separated by slashes.
	Name        string
	run         func() Metrics
	isReference bool
	results     []Metrics // by round
}

// Case adds a case. The function run measures once, and verifies the counts.
func (b *Build) Case(name string, run func() Metrics) {
	b.Cases = append(b.Cases, &Case{Name: name, run: run})
}

// Reference adds a case that a run with -baseline omits, such as one that measures another product.
func (b *Build) Reference(name string, run func() Metrics) {
	b.Cases = append(b.Cases, &Case{Name: name, run: run, isReference: true})
}

// Size returns n multiplied by the -scale flag, but at least 1.
func Size(n int) int { return max(1, int(float64(n)**scaleFlag)) }

// NewRand returns a generator whose numbers depend only on the -seed flag and on the stream.
func NewRand(stream int) *rand.Rand { return rand.New(rand.NewPCG(*seedFlag, uint64(stream))) }

// Duration returns d multiplied by the -scale flag, but at least 100 ms.
func Duration(d time.Duration) time.Duration {
	return max(100*time.Millisecond, time.Duration(float64(d)**scaleFlag))
}

// Main runs the scenarios that the command line names, in the repository's root directory. The caller must
// have called [flag.Parse].
func Main(scenarios []Scenario) {
	selected := selectScenarios(scenarios)
	run, skip := Must(regexp.Compile(*runFlag)), Must(regexp.Compile(*skipFlag))
	filter := func(name string) bool { return run.MatchString(name) && !skip.MatchString(name) }
	for _, path := range []*string{quipuFlag, baselineFlag, profileFlag} {
		if *path != "" {
			*path = Must(filepath.Abs(*path))
		}
	}
	ChdirToRoot()
	if *quipuFlag == "" {
		*quipuFlag = Must(filepath.Abs("bin/quipu"))
	}
	Check(os.Setenv("PATH", os.Getenv("PATH")+":/usr/sbin")) // for HAProxy on Debian

	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	go func() { Fatalf("%v", <-signals) }()
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // makes a write to a closed standard output return an error

	for _, s := range selected {
		if s.Isolated && os.Getenv(isolatedVariable) == "" {
			s.runIsolated()
		} else {
			s.run(filter)
		}
	}
}

// selectScenarios returns the scenarios that the arguments name. Without arguments, it prints the usage and exits.
func selectScenarios(scenarios []Scenario) (selected []Scenario) {
	if flag.NArg() == 0 {
		w := tabwriter.NewWriter(os.Stderr, 0, 0, 2, ' ', 0)
		fmt.Fprintln(w, "Usage: bench [flags] all | SCENARIO...\n\nScenarios:")
		for _, s := range scenarios {
			summary := s.Summary
			if s.TestOnly {
				summary += " (not in all)"
			}
			fmt.Fprintf(w, "  %s\t%s\n", s.Name, summary)
		}
		fmt.Fprintln(w, "\nFlags:")
		Check(w.Flush())
		flag.PrintDefaults()
		os.Exit(0)
	}
	if flag.NArg() == 1 && flag.Arg(0) == "all" {
		return slices.DeleteFunc(slices.Clone(scenarios), func(s Scenario) bool { return s.TestOnly })
	}
	for _, name := range flag.Args() {
		i := slices.IndexFunc(scenarios, func(s Scenario) bool { return s.Name == name })
		if i < 0 {
			Fatalf("unknown scenario %q: put flags first, or run without arguments for a list", name)
		}
		selected = append(selected, scenarios[i])
	}
	return selected
}

// ChdirToRoot changes to the root of the repository that contains the working directory.
func ChdirToRoot() {
	for dir := Must(os.Getwd()); dir != "/"; dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "cmd", "quipu")); err == nil {
			Check(os.Chdir(dir))
			return
		}
	}
	Fatalf("the working directory is not inside Quipu's repository")
}

// isolatedVariable is set in the environment of a process that has its own network namespace.
const isolatedVariable = "QUIPU_BENCH_ISOLATED"

// runIsolated runs the scenario in a child process with the same flags.
func (s Scenario) runIsolated() {
	const script = `ip link set lo up && exec "$0" "$@"`
	args := []string{"--net", "sh", "-c", script, Must(os.Executable())}
	flag.Visit(func(f *flag.Flag) { args = append(args, "-"+f.Name+"="+f.Value.String()) })
	cmd := exec.Command("unshare", append(args, s.Name)...)
	cmd.Env = append(os.Environ(), isolatedVariable+"=1")
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	Check(cmd.Start())
	Cleanup(func() { _ = cmd.Process.Signal(syscall.SIGTERM) }) // fails if the child has exited
	if err := cmd.Wait(); err != nil {
		Fatalf("%s, which needs root: %v", s.Name, err)
	}
}

// builds returns the builds with their selected cases. All builds have the same cases, and a baseline comes last.
func (s Scenario) builds(filter func(name string) bool) []*Build {
	builds := []*Build{{Binary: *quipuFlag, label: "new"}}
	if *baselineFlag != "" {
		builds = append(builds, &Build{Binary: *baselineFlag, label: "baseline"})
	}
	for _, b := range builds {
		s.Define(b)
		b.Cases = slices.DeleteFunc(b.Cases, func(c *Case) bool {
			return c.isReference && len(builds) > 1 || !filter(c.Name)
		})
	}
	return builds
}

func (s Scenario) run(filter func(name string) bool) {
	builds := s.builds(filter)
	if len(builds[0].Cases) == 0 {
		Logf("%s: no case is selected", s.Name)
		return
	}
	var record bytes.Buffer
	if *recordFlag {
		fmt.Fprintf(&record, "commit: %s\n", commitToRecord())
	}
	createWorkDir()
	out := io.MultiWriter(os.Stdout, &record)
	start := time.Now()
	fmt.Fprintf(out, "goos: %s\ngoarch: %s\ncpus: %d\ndate: %s\n",
		runtime.GOOS, runtime.GOARCH, runtime.NumCPU(), start.Format(time.DateOnly))
	fmt.Fprintf(out, "version: %s\nscale: %v\nseed: %d\n",
		strings.TrimSpace(Run(builds[0].Binary, "--version")), *scaleFlag, *seedFlag)

	first, rounds := 0, s.Rounds
	if s.WarmUp {
		first = -1
	}
	if *roundsFlag > 0 {
		rounds = *roundsFlag
	}
	for round := first; round < rounds; round++ {
		// The order alternates, so that no build always follows the other's background work. The baseline starts,
		// because benchstat compares with the build that it reads first.
		order := slices.Clone(builds)
		if round%2 == 0 {
			slices.Reverse(order)
		}
		for i := range builds[0].Cases {
			for _, b := range order {
				c := b.Cases[i]
				name := strings.ToUpper(s.Name[:1]) + s.Name[1:] + "/" + c.Name
				if len(builds) > 1 {
					name += "/build=" + b.label
				}
				currentCase.Store(name)
				if metrics := c.run(); round >= 0 {
					c.results = append(c.results, metrics)
					Must(fmt.Fprintf(out, "Benchmark%s 1%s\n", name, metrics))
				}
			}
		}
	}
	reportPeers(out)
	finishScenario()
	if len(builds) > 1 {
		printComparison(builds[0], builds[1])
	} else if s.Summarize != nil {
		fmt.Fprint(os.Stderr, "\n", s.Summarize(record.String()))
	}
	if *recordFlag {
		Check(os.MkdirAll(ResultsDir, 0o755))
		Check(os.WriteFile(filepath.Join(ResultsDir, s.Name+".txt"), record.Bytes(), 0o644))
	}
	Logf("%s took %v", s.Name, time.Since(start).Round(time.Second))
}

// commitToRecord returns the last commit that changed the code, after checking that the results will describe it.
// Results, docs and tests may therefore be committed between the scenarios of one recording.
func commitToRecord() string {
	if *baselineFlag != "" || *runFlag != "" || *skipFlag != "^$" || *roundsFlag != 0 || *scaleFlag != 1 {
		Fatalf("-record needs complete results: omit -baseline, -run, -skip, -rounds and -scale")
	}
	git := func(args string) string { return strings.TrimSpace(Run(strings.Fields("git " + args)...)) }
	const code = " -- *.go go.mod :!*_test.go"
	if changes := git("status --porcelain" + code); changes != "" {
		Fatalf("-record needs committed code, but these files have changed:\n%s", changes)
	}
	// The version is a tag, or ends with a commit. See scripts/version.sh.
	version := strings.TrimSuffix(strings.Fields(Run(*quipuFlag, "--version"))[1], "-dirty")
	built := version[strings.LastIndex(version, "+")+1:]
	if git("diff --name-only "+built+code) != "" {
		Fatalf("the code has changed since %s was built from %s: run make build", *quipuFlag, built)
	}
	return git("log -1 --format=%H" + code)
}

// String formats the metrics as the end of a line of results.
func (m Metrics) String() string {
	var text strings.Builder
	for _, unit := range slices.Sorted(maps.Keys(m)) {
		fmt.Fprintf(&text, " %s %s", strconv.FormatFloat(Round(m[unit], 5), 'f', -1, 64), unit)
	}
	return text.String()
}

// printComparison prints the medians of both builds, and the median and range of the ratios within each round.
// Those ratios vary less than the results, because the machine's speed changes slowly.
func printComparison(current, baseline *Build) {
	w := tabwriter.NewWriter(os.Stderr, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "\ncase\tunit\tbaseline\tnew\tratio\trange")
	for i, c := range current.Cases {
		for _, unit := range slices.Sorted(maps.Keys(baseline.Cases[i].results[0])) {
			var before, after, ratios []float64
			for round, metrics := range c.results {
				old := baseline.Cases[i].results[round][unit]
				before, after, ratios = append(before, old), append(after, metrics[unit]), append(ratios, metrics[unit]/old)
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%.3f\t%.2f–%.2f\n",
				c.Name, unit, Format(Median(before)), Format(Median(after)), Median(ratios), slices.Min(ratios), slices.Max(ratios))
		}
	}
	Check(w.Flush())
}
