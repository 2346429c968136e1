package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestAddressWithoutItsStore(t *testing.T) {
	const url = "postgres://quipu:secret@127.0.0.1:1/quipu"
	for _, command := range []string{serveArgs, "up", "restore - --data new", "verify .", "store init", "store check"} {
		got := run(t, command+" --postgres-url "+url, exitUsage)
		if !strings.Contains(got, "use --store postgres to") || strings.Contains(got, "secret") {
			t.Errorf("quipu %s: got %q, want the remedy and no password", command, got)
		}
	}

	config := filepath.Join(t.TempDir(), "quipu.yaml")
	if err := os.WriteFile(config, []byte("cassandra-hosts: [a]"), 0o600); err != nil {
		t.Fatal(err)
	}
	for flags, setting := range map[string]string{
		"--postgres-url-file url":                                    "QUIPU_POSTGRES_URL_FILE",
		"--config " + config:                                         "QUIPU_CASSANDRA_HOSTS",
		"--bigtable-project p":                                       "QUIPU_BIGTABLE_PROJECT",
		"--store raft --bigtable-instance i":                         "QUIPU_BIGTABLE_INSTANCE",
		"--store postgres --cassandra-hosts a --postgres-url " + url: "QUIPU_CASSANDRA_HOSTS",
	} {
		expectExit(t, serveArgs+" "+flags, exitUsage, setting+") is set, but --store")
	}

	t.Setenv("QUIPU_POSTGRES_URL", url)
	expectExit(t, serveArgs, exitUsage, "(QUIPU_POSTGRES_URL) is set, but --store (QUIPU_STORE) is raft")

	// Templates often produce empty variables, as compose.yaml does.
	t.Setenv("QUIPU_POSTGRES_URL", "")
	t.Setenv("QUIPU_CASSANDRA_HOSTS", "")
	startNode(t)
}
