// Package spec runs the transcripts in this directory. README.md describes their format. The transcripts are also
// the workload of the dumps, which check that no build changes what a release has stored. See dump_test.go.
package spec

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"
)

// startTime is the time at the start of every transcript.
var startTime = time.Date(2030, 1, 15, 12, 0, 0, 0, time.UTC)

const (
	// restartTime is long enough for either store to recover. A restart always takes that long, so that both
	// stores show the same times afterward.
	restartTime = 10 * time.Second
	// maxIdleTime is the longest advance during which the node keeps running. Its timers would fire millions of
	// times in a month.
	maxIdleTime = 5 * time.Minute
)

func TestTranscripts(t *testing.T) {
	paths, _ := filepath.Glob("*.txt")
	if len(paths) == 0 {
		t.Fatal("found no transcripts")
	}
	for _, path := range paths {
		name := strings.TrimSuffix(path, ".txt")
		t.Run(name+"/embedded", func(t *testing.T) { runTranscript(t, path, newEmbeddedStorage) })
		t.Run(name+"/table", func(t *testing.T) { runTranscript(t, path, newTableStorage) })
	}
}

// runTranscript runs a file in a synctest bubble, whose clock stands still while a request is served.
func runTranscript(t *testing.T, path string, newStorage func() storage) {
	synctest.Test(t, func(t *testing.T) {
		s := &script{node: &node{storage: newStorage()}, variables: make(map[string]string)}
		s.node.startBy(t, startTime)
		defer s.node.stop(t)
		datadriven.RunTest(t, path, s.run)
	})
}

// script is the state of a running transcript.
type script struct {
	node      *node
	variables map[string]string // set by let
	shown     selection         // set by show
}

func (s *script) run(t *testing.T, d *datadriven.TestData) string {
	switch d.Cmd {
	case "http":
		return s.http(t, d)
	case "redis":
		return s.redis(t, d)
	case "advance":
		return s.advance(t, d)
	case "restart":
		if d.HasArg("crash") {
			s.node.storage.crash()
		}
		s.restartBy(t, time.Now().Add(restartTime))
	case "lose-response":
		s.node.loseResponse.Store(true)
	case "let":
		s.let(t, d)
	case "show":
		s.shown = nil
		for _, arg := range d.CmdArgs {
			s.shown = append(s.shown, arg.Key)
		}
	default:
		d.Fatalf(t, "unknown verb %q", d.Cmd)
	}
	return ""
}

func (s *script) let(t *testing.T, d *datadriven.TestData) {
	for _, line := range s.inputLines(t, d) {
		name, value, _ := strings.Cut(line, " = ")
		s.variables[name] = value
	}
}

func (s *script) advance(t *testing.T, d *datadriven.TestData) string {
	if target := advanceTarget(t, d); time.Until(target) > maxIdleTime {
		s.restartBy(t, target)
	} else {
		sleepUntil(target)
	}
	return ""
}

// advanceTarget returns the time to which the verb advance moves the clock.
func advanceTarget(t *testing.T, d *datadriven.TestData) time.Time {
	if len(d.CmdArgs) != 1 {
		d.Fatalf(t, "want one duration or time")
	}
	arg := d.CmdArgs[0].Key
	target, _ := time.Parse(time.RFC3339, arg)
	if duration, err := time.ParseDuration(arg); err == nil {
		target = time.Now().Add(duration)
	}
	if !target.After(time.Now()) {
		d.Fatalf(t, "%q is neither a positive duration nor a time after %v", arg, time.Now().UTC())
	}
	return target
}

func (s *script) restartBy(t *testing.T, ready time.Time) {
	s.node.stop(t)
	s.node.startBy(t, ready)
}

// sleepUntil returns at the given time, after the background tasks that are due have run.
func sleepUntil(target time.Time) {
	time.Sleep(time.Until(target))
	synctest.Wait()
}

var (
	continuation = regexp.MustCompile(`\n +`)
	variable     = regexp.MustCompile(`\$\w+`)
)

// inputLines returns the lines of the input. It expands variables, and joins an indented line to the previous one.
func (s *script) inputLines(t *testing.T, d *datadriven.TestData) []string {
	input := variable.ReplaceAllStringFunc(d.Input, func(name string) string {
		value, ok := s.variables[name[1:]]
		if !ok {
			d.Fatalf(t, "%s is not defined", name)
		}
		return value
	})
	return strings.Split(continuation.ReplaceAllString(input, " "), "\n")
}
