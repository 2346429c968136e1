package cli

import (
	"os"
	"testing"
)

// TestUnsetQuipuEnv checks that only QUIPU_* variables are removed, including empty ones.
func TestUnsetQuipuEnv(t *testing.T) {
	t.Setenv("QUIPU_STORE", "cassandra")
	t.Setenv("QUIPU_JOIN", "")
	t.Setenv("NOT_QUIPU_STORE", "x")
	unsetQuipuEnv()
	for name, want := range map[string]bool{"QUIPU_STORE": false, "QUIPU_JOIN": false, "NOT_QUIPU_STORE": true} {
		if _, got := os.LookupEnv(name); got != want {
			t.Errorf("%s is set: got %v, want %v", name, got, want)
		}
	}
}
