package cli

import "testing"

func TestDefaultMemoryLimit(t *testing.T) {
	for _, row := range []struct {
		name            string
		machine, cgroup uint64
		want            int64
	}{
		{"no cgroup limit", 8 << 30, 0, 4 << 30},
		{"cgroup limit", 8 << 30, 640 << 20, 512 << 20},
		{"cgroup limit above the machine's memory", 8 << 30, 64 << 30, 4 << 30},
	} {
		if got := defaultMemoryLimit(row.machine, row.cgroup); got != row.want {
			t.Errorf("%s: got %d, want %d", row.name, got, row.want)
		}
	}
}

// TestMemoryLimitMinimum checks that a limit below the minimum is rejected, and that quipu up applies
// the minimum to each node's share.
func TestMemoryLimitMinimum(t *testing.T) {
	expectExit(t, "serve --memory-limit 127MiB --data "+t.TempDir(), exitPermanent,
		"127 MiB is below the minimum of 128 MiB")
	up := "up --lb none --http-port 0 --resp-port 0 --peer-port 0 --memory-limit 300MiB --data " + t.TempDir()
	expectExit(t, up, 1, "300 MiB is below the minimum of 384 MiB for 3 nodes")
}
