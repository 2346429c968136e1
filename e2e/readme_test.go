//go:build integration

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/network/freeport"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// TestReadmeTour runs make up and then every command in the README's console blocks, and checks
// that each command prints the documented output. Only the long tier includes Cassandra and
// PostgreSQL, which the tour starts twice.
func TestReadmeTour(t *testing.T) {
	// LB=none is what make up falls back to when it cannot install HAProxy.
	settings := []string{"STORE=raft", "STORE=bigtable", "LB=none"}
	if longTier {
		settings = append(settings, "STORE=cassandra", "STORE=postgres")
	}
	for _, setting := range settings {
		t.Run(setting, func(t *testing.T) { testGuide(t, "README.md", setting) })
	}
}

// TestReadmeSnippets runs the README's code in each language. The comment on a snippet's last line is its output.
func TestReadmeSnippets(t *testing.T) {
	node := newServer(t)
	node.start()
	readme := strings.ReplaceAll(readRepoFile(t, "README.md"), "127.0.0.1:8080", node.httpAddr)
	dir := t.TempDir()
	if err := os.Symlink(typeScriptLibraryPath(t), filepath.Join(dir, "node_modules")); err != nil {
		t.Fatal(err)
	}
	const goProgram = `package main
		import ("context"; "fmt"; "log"; "github.com/quipudb/quipu/clients/go/client")
		func main() { SNIPPET }`
	for _, c := range []struct{ language, file, template, command string }{
		{"python", "main.py", "SNIPPET", "python3 -B"},
		{"ts", "main.mjs", "SNIPPET", "node"},
		{"go", "main.go", goProgram, "go run"},
	} {
		snippet := submatches("(?s)```"+c.language+"\n(.*?)```", readme)[0]
		path := filepath.Join(dir, c.file)
		if err := os.WriteFile(path, []byte(strings.Replace(c.template, "SNIPPET", snippet, 1)), 0o600); err != nil {
			t.Fatal(err)
		}
		cmd := exec.CommandContext(t.Context(), "sh", "-c", c.command+` "$0"`, path)
		cmd.Env = append(os.Environ(), "PYTHONPATH="+pythonLibraryPath(t))
		want := submatches(`(?:#|//) (.*)\n$`, snippet)[0]
		if got := strings.TrimSpace(runToEnd(t, cmd)); got != want {
			t.Errorf("%s: got %q, want %q", c.language, got, want)
		}
	}
}

// testGuide runs make up and then every command in the console blocks of a Markdown file, from the root of the
// repository. Each command must print the documented output, except for text that matches one of the variable regular
// expressions. A command continues on the next line after a backslash.
func testGuide(t *testing.T, file, setting string, variable ...string) {
	session := startGuideSession(t, setting, variable...)
	for _, step := range readTour(t, file) {
		session.check(step)
	}
}

// guideSession is a user's terminal after make up.
type guideSession struct {
	t        *testing.T
	httpAddr string
	shell    func(command string) (output string, err error)
	ignored  *regexp.Regexp
}

// startGuideSession runs make up with one setting, such as STORE=bigtable. The others have their defaults.
func startGuideSession(t *testing.T, setting string, variable ...string) *guideSession {
	const portsPerProtocol = 4 // the load balancer and three nodes
	firstPort, err := freeport.Block(3 * portsPerProtocol)
	if err != nil {
		t.Fatal(err)
	}
	httpPort := strconv.Itoa(firstPort)
	respPort := strconv.Itoa(firstPort + portsPerProtocol)
	peerPort := strconv.Itoa(firstPort + 2*portsPerProtocol)
	data := t.TempDir()
	// Variables in MAKEFLAGS take precedence over a developer's .env file.
	makeFlags := []string{
		"--no-print-directory", "DATA=" + data, "STORE=raft", "DETECT=membership", "LB=haproxy", "COUNTERS=3",
		"HTTP_PORT=" + httpPort, "RESP_PORT=" + respPort, "PEER_PORT=" + peerPort, setting,
	}
	// With --no-raw, redis-cli prints replies as it does on a terminal.
	adapt := strings.NewReplacer("8080", httpPort, "6380", respPort, "redis-cli", "redis-cli --no-raw",
		"bin/quipu ps", "bin/quipu ps --data "+data)
	shell := func(command string) (string, error) {
		cmd := exec.Command("bash", "-c", adapt.Replace(command))
		cmd.Dir = repo.Path(t, ".")
		cmd.Env = append(os.Environ(), "MAKEFLAGS="+strings.Join(makeFlags, " "), "QUIPU_SERVER=127.0.0.1:"+httpPort)
		cmd.Env = append(cmd.Env, longTimeouts...) // curl and redis-cli do not retry
		output, err := cmd.CombinedOutput()
		return strings.TrimSpace(string(output)), err
	}

	t.Cleanup(func() {
		if output, err := shell("make down"); err != nil {
			t.Errorf("make down: %v\n%s", err, output)
		}
	})
	if output, err := shell("make up"); err != nil {
		t.Fatalf("make up: %v\n%s", err, output)
	}
	// Revisions depend on how many background writes came first, and make up announces the database that it starts.
	ignored := regexp.MustCompile(strings.Join(append(variable, `"revision":"?\d+|\nstarting .*`), "|"))
	return &guideSession{t: t, httpAddr: "127.0.0.1:" + httpPort, shell: shell, ignored: ignored}
}

func (s *guideSession) check(step tourStep) {
	got, err := s.shell(step.command) // Some steps demonstrate an error, so only the output is checked.
	if s.ignored.ReplaceAllString(got, "") != s.ignored.ReplaceAllString(step.output, "") {
		s.t.Errorf("$ %s\ngot (error: %v):\n%s\nwant:\n%s", step.command, err, got, step.output)
	}
}

type tourStep struct{ command, output string }

// readTour parses the console blocks of a Markdown file, in which commands start with "$ ".
func readTour(t *testing.T, file string) []tourStep {
	t.Helper()
	var steps []tourStep
	for _, block := range regexp.MustCompile("(?s)```console(\n.*?)```").FindAllStringSubmatch(readRepoFile(t, file), -1) {
		for _, text := range strings.Split(block[1], "\n$ ")[1:] {
			command, output, _ := strings.Cut(strings.ReplaceAll(text, "\\\n", ""), "\n")
			steps = append(steps, tourStep{command, strings.TrimSpace(output)})
		}
	}
	if len(steps) == 0 {
		t.Fatalf("%s has no console commands", file)
	}
	return steps
}

func TestUsageGuide(t *testing.T) {
	testGuide(t, "docs/guides/usage.md", "STORE=raft", `\d{4}-\d\d(-\d\d)?`)
}
