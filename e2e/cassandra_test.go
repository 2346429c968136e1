//go:build integration

package e2e

import (
	"fmt"
	"math/rand/v2"
	"os/exec"
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/testserver"
)

//nolint:gochecknoinits // Cassandra is registered only under this file's build tag.
func init() {
	tableStores["cassandra"] = func(t *testing.T) (args, env []string) {
		return cassandraFlags(testserver.Shared(t, "cassandra", 1).Endpoints, "1"), nil
	}
}

// cassandraFlags returns the flags that select a new keyspace with the given replication factor.
func cassandraFlags(endpoints []string, replicas string) []string {
	return []string{
		"--store", "cassandra", "--cassandra-hosts", strings.Join(endpoints, ","),
		"--cassandra-keyspace", fmt.Sprintf("e2e_%x", rand.Uint32()), "--cassandra-replication", replicas,
	}
}

// TestCassandraMisconfigured checks that a node exits at startup if it cannot use Cassandra, and
// that quipu store check suggests a remedy.
func TestCassandraMisconfigured(t *testing.T) {
	hosts := strings.Join(testserver.Shared(t, "cassandra", 1).Endpoints, ",")
	for _, tc := range []struct{ name, hosts, keyspace, wantServe, wantCheck string }{
		{"wrong keyspace", hosts, "wrong", "quipu store init makes them", "there is no keyspace wrong: quipu store init creates it"},
		{"unreachable hosts", freeAddr(t), "any", "quipu store check tells more", "check hosts and port"},
	} {
		args := []string{"--store", "cassandra", "--cassandra-hosts", tc.hosts, "--cassandra-keyspace", tc.keyspace}
		s := newServer(t)
		s.args = args
		s.startAsync()
		if s.waitReady() {
			t.Fatalf("%s: node became ready, want it to exit", tc.name)
		}
		if code := s.wait(); code != exitFailure || !strings.Contains(s.out.String(), tc.wantServe) {
			t.Errorf("%s: quipu serve: got exit code %d, want 1 and %q:\n%s", tc.name, code, tc.wantServe, s.out.String())
		}
		out, err := exec.Command(binary, append([]string{"store", "check"}, args...)...).CombinedOutput()
		if err == nil || !strings.Contains(string(out), tc.wantCheck) {
			t.Errorf("%s: quipu store check: got %v, want a failure with %q:\n%s", tc.name, err, tc.wantCheck, out)
		}
	}
}
