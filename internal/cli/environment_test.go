package cli

import (
	"bufio"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestMisspelledVariable(t *testing.T) {
	for name, similar := range map[string]string{
		"QUIPU_TOKNE": "QUIPU_TOKEN", "QUIPU_SERVERS": "QUIPU_SERVER", "QUIPU_tenant": "QUIPU_TENANT",
		"QUIPU_AUTHFILE": "QUIPU_AUTH_FILE", "QUIPU_POSTGRESQL_URL": "QUIPU_POSTGRES_URL",
		"QUIPU_DATADIR": "QUIPU_DATA", "QUIPU_PEER_CERT_FILE": "QUIPU_PEER_CERT", "QUIPU_MEMORY": "QUIPU_MEMORY_LIMIT",
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv(name, "secret")
			warning := "quipu: warning: ignoring the unknown variable " + name + "; did you mean " + similar + "?"
			expectOutput(t, "version", warning+"\nquipu v1.2.3")
			expectExit(t, "token list", exitUsage, warning)
		})
	}
}

func TestOtherVariablesCauseNoWarning(t *testing.T) {
	for name := range strings.FieldsSeq(`SERVER TOKEN TENANT PEER_SECRET CASSANDRA_HOSTS
		SEED FAULTS DEBUGGED ETCD TEST_RELEASE EXPECTED_CLUSTER TEST_LOG TEST_CLOCK_FILE
		PORT PORT_8080_TCP SERVICE_HOST SERVICE_PORT_HTTP PEER_PORT PEER_SERVICE_HOST`) {
		t.Setenv("QUIPU_"+name, "1")
	}
	expectOutput(t, "version", "quipu v1.2.3")
}

func TestServeLogsMisspelledVariable(t *testing.T) {
	t.Setenv("QUIPU_PEER_SECERT", "hunter2")
	if out := run(t, "serve --log-format json --nonsense", exitUsage); !json.Valid([]byte(out)) {
		t.Errorf("got %q, want JSON", out)
	}

	config := filepath.Join(t.TempDir(), "quipu.yaml")
	if err := os.WriteFile(config, []byte("log-format: json"), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := quipuCommand(t, serveArgs+" --config "+config)
	log, err := cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cmd.Wait() }) // the end of the test's context kills the process
	line, err := bufio.NewReader(log).ReadString('\n')
	if !json.Valid([]byte(line)) || !strings.Contains(line, "QUIPU_PEER_SECERT") || strings.Contains(line, "hunter2") {
		t.Errorf("got the first log line %q (%v), want JSON with the variable's name but not its value", line, err)
	}
}
