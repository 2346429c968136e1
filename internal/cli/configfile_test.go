package cli

import (
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/quipudb/quipu/internal/node"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

func writeConfig(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// serveOnly is a command tree without the other commands, which take most of the time to build a parser.
type serveOnly struct {
	Serve serveCmd `cmd:""`
}

// parseServe parses a serve command and applies a file quipu.yaml with the given text.
func parseServe(t *testing.T, text string, args ...string) (*kong.Context, error) {
	t.Helper()
	parser, err := newParserFor(new(serveOnly))
	if err != nil {
		t.Fatal(err)
	}
	command, err := parser.Parse(append([]string{"serve"}, args...))
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "quipu.yaml")
	writeConfig(t, path, text)
	return command, applyConfigFile(command, path)
}

// expectSameFlags checks that a file together with args has the same effect as wantArgs alone.
func expectSameFlags(t *testing.T, text string, args, wantArgs []string) {
	t.Helper()
	got, err := parseServe(t, text, args...)
	if err != nil {
		t.Errorf("%q: %v", text, err)
		return
	}
	want, _ := parseServe(t, "", wantArgs...)
	if names := append(changedFlags(want, got, true), changedFlags(want, got, false)...); len(names) > 0 {
		t.Errorf("%q: got %+v, which differs from %q in %v", text, selectedServe(got), wantArgs, names)
	}
}

// TestConfigValues checks that YAML's implicit types and its syntax variants do not change a value.
func TestConfigValues(t *testing.T) {
	for text, args := range map[string]string{
		"":                               "",
		"# only a comment\n---\n":        "",
		"---\nflush: off\n...\n---\n":    "--flush=off",
		"\ufeffflush: 'off'\r\n":         "--flush=off",
		`{"flush": "off", "node": "a"}`:  "--flush=off --node=a",
		"bootstrap: on":                  "--bootstrap",
		"bootstrap: True":                "--bootstrap",
		"bootstrap: no":                  "",
		"dead-after: 010":                "--dead-after=10",
		"node: 0755":                     "--node=0755",
		"node: 1e3":                      "--node=1e3",
		"node: no":                       "--node=no",
		"node: 2026-01-01":               "--node=2026-01-01",
		`node: "null"`:                   "--node=null",
		"node: --data":                   "--node=--data",
		"http: :80":                      "--http=:80",
		"join: a:1,b:2":                  "--join=a:1,b:2",
		"join: [a:1, '[::1]:2']":         "--join=a:1 --join=[::1]:2",
		"join:\n- a,b\n- c":              `--join=a\,b,c`,
		"join: []":                       "",
		"min-free-space: 4096 # comment": "--min-free-space=4KiB",
	} {
		expectSameFlags(t, text, nil, strings.Fields(args))
	}
}

// TestConfigSetsEveryFlag checks that each flag of serve, including future ones, works in the file.
func TestConfigSetsEveryFlag(t *testing.T) {
	file := repo.Path(t, "go.mod")
	defaults, _ := parseServe(t, "")
	for i, flag := range defaults.Selected().Flags {
		if flag.Name == "config" || flag.Name == testClockFlag {
			continue
		}
		worked := false
		for _, value := range append(flag.EnumSlice(), file, "true", "7", "7s", "7GiB", "a=7") {
			parser, _ := newParserFor(new(serveOnly))
			want, err := parser.Parse([]string{"serve", "--" + flag.Name + "=" + value})
			if err != nil || value == "" ||
				reflect.DeepEqual(want.Selected().Flags[i].Target.Interface(), flag.Target.Interface()) {
				continue
			}
			expectSameFlags(t, flag.Name+": "+value, nil, want.Args[1:])
			worked = true
			break
		}
		if !worked {
			t.Errorf("--%s accepts none of the sample values; add one", flag.Name)
		}
	}
}

// TestConfigPrecedence checks the order: flag, environment, file, default.
func TestConfigPrecedence(t *testing.T) {
	const text = "node: file\ndata: file\nhttp: file\npeer: file\njoin: [file]\nbootstrap: true\npeer-ca: /missing"
	ca := repo.Path(t, "go.mod")
	t.Setenv("QUIPU_NODE", "env")
	t.Setenv("QUIPU_DATA", "env")
	t.Setenv("QUIPU_BOOTSTRAP", "false")
	expectSameFlags(t, text, []string{"--node=flag", "--peer=", "--join=flag", "--peer-ca", ca},
		[]string{"--node=flag", "--data=env", "--http=file", "--peer=", "--join=flag", "--bootstrap=false", "--peer-ca", ca})
}

// TestConfigEmptyVariable checks that an empty variable cannot silently turn off a setting of the file.
func TestConfigEmptyVariable(t *testing.T) {
	t.Setenv("QUIPU_AUTH_FILE", "")
	const want = ":1: auth-file: QUIPU_AUTH_FILE is empty"
	if _, err := parseServe(t, "auth-file: tokens.json"); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got error %v, want %q", err, want)
	}
	expectSameFlags(t, "auth-file: tokens.json", []string{"--auth-file="}, nil)
	expectSameFlags(t, `auth-file: ""`, nil, nil)
}

// TestConfigErrors checks that each error has a location and a remedy, and that none contains the secret.
func TestConfigErrors(t *testing.T) {
	const secret = "hunter"
	t.Setenv("QUIPU_DEADLINE", "1s")
	for text, want := range map[string]string{
		"node: a\nlog-levl: info":                  `:2: unknown key "log-levl", did you mean "log-level"?`,
		"QUIPU_LOG_LEVEL: info":                    `:1: unknown key "QUIPU_LOG_LEVEL", did you mean "log-level"?`,
		"cassandra:\n  password: hunter":           `:1: unknown key "cassandra", did you mean "cassandra-password"?`,
		"peer-secrt: hunter":                       `did you mean one of "peer-secret", `,
		"config: other.yaml":                       `:1: unknown key "config"; the keys are`,
		"help: true":                               `:1: unknown key "help"`,
		"node: a\n\nnode: a":                       ":3: duplicate of the key on line 1",
		"flush: false":                             ":1: flush: must be one of on, off",
		"dead-after: 1e3":                          ":1: dead-after: expected a 64-bit decimal integer",
		"dead-after: 0x10":                         ":1: dead-after: expected a 64-bit decimal integer",
		"deadline: 5":                              ":1: deadline: expected duration", // although it is overridden
		"bootstrap: maybe":                         ":1: bootstrap: bool value must be",
		"peer-secret-file: hunter":                 ":1: peer-secret-file: no such file",
		"node:":                                    ":1: node: missing value",
		"node: ~":                                  ":1: node: missing value",
		"join:\n- a\n-":                            ":1: join: line 3: missing value",
		"join: [[a]]":                              "not a nested list",
		"join:\n  peer-secret: hunter":             ":1: join: expected a list",
		"node: a\n---\nnode: b":                    ":3: second YAML document",
		"- node":                                   ":1: expected lines of the form",
		"node: a\n\tdata: b":                       ":1-2: invalid YAML",
		"node: a\nflush:off\n\n\ndata: b":          ":2-5: invalid YAML",
		"node: \"a\ndata: b\n\n":                   ":1-4: invalid YAML",
		"node: a\n# caf\xe9 x\n":                   "save the file as UTF-8",
		"flush: 1\nlog-level: 2":                   ":2: log-level: must be one of",
		"<<: {node: a}":                            ":1: unknown key",
		"tenant-max-names:\n  a: 1\n  a: 2":        ":3: duplicate of the key on line 2",
		"tenant-max-names:\n  *: 1":                ":2: invalid YAML",
		"tenant-max-names:\n  peer-secret: hunter": "check the indentation of peer-secret on line 2",
		"hunter":                                   ":1: expected lines of the form",
		"peer-secret:hunter":                       ":1: expected lines of the form",
		"peer-secret:hunter: 2":                    ":1: unknown key",
		"{peer-secret: a,hunter}":                  ":1: unknown key",
		"node: a\npeer-secret: *hunter":            ":2: invalid YAML; put quotes",
		"peer-secret: &hunter b":                   ":1: peer-secret: YAML anchors",
		"peer-secret: !hunter b":                   ":1: peer-secret: YAML anchors",
		"deadline: 5s\n  peer-secret:hunter":       ":1: deadline: the value runs into the key peer-secret",
		"node: \"a\npeer-secret: hunter\"":         ":1: node: the value runs into the key peer-secret",
		"peer-secret: [hunter]":                    ":1: peer-secret: expected a single value",
		"peer-secret: 'hunter":                     "invalid YAML",
		"deadline: 1s\n  peer-secret: hunter":      ":2: invalid YAML",
		"#" + strings.Repeat("x", 1<<20):           "at most 1048576 bytes",
	} {
		_, err := parseServe(t, text)
		if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "quipu.yaml") ||
			strings.Contains(err.Error(), secret) {
			t.Errorf("%.50q: got error %v, want the file name and %q, without %q", text, err, want, secret)
		}
	}
}

// TestExampleConfig checks that the example is valid as shipped, and that its optional settings parse.
func TestExampleConfig(t *testing.T) {
	example, err := os.ReadFile(repo.Path(t, "deploy/quipu.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	command, err := parseServe(t, string(example), "--node=n1")
	if err != nil {
		t.Fatal(err)
	}
	cfg, err := selectedServe(command).nodeConfig(slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	if err := node.ValidateConfig(cfg); err != nil || cfg.AllowFlush {
		t.Errorf("got error %v and AllowFlush = %v, want neither", err, cfg.AllowFlush)
	}

	text := regexp.MustCompile(`(?m)^#([a-z]|  )`).ReplaceAllString(string(example), "$1")
	text = regexp.MustCompile(`/etc/quipu/\S+`).ReplaceAllString(text, repo.Path(t, "go.mod")) // files must exist
	if command, err = parseServe(t, text); err != nil || len(selectedServe(command).Join) != 2 {
		t.Errorf("with the optional settings: got error %v and --join %v, want two addresses",
			err, selectedServe(command).Join)
	}
}
