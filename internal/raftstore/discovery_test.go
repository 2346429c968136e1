package raftstore

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/store"
)

// TestSplitClusterAfterRestore checks that a restored or recovered node tolerates only the cluster that it replaced.
func TestSplitClusterAfterRestore(t *testing.T) {
	t.Parallel()
	dir, net := t.TempDir(), newNetwork()
	config := func(name string, joinAddrs ...string) Config {
		cfg := diskConfig(dir+"/"+name, name)
		cfg.PeerAddr, cfg.Transport, cfg.JoinAddrs = name, net.listen(t, name), joinAddrs
		return cfg
	}
	old := net.start(t, config("old"))
	do(t, old.pool, add("c", 7, store.RequestID{}))
	var backup bytes.Buffer
	if err := old.Backup(t.Context(), &backup, ""); err != nil {
		t.Fatal(err)
	}
	old.stop()
	if _, err := restore(t, &backup, dir+"/restored", "restored"); err != nil {
		t.Fatal(err)
	}
	if _, err := Recover(dir+"/old", dir+"/recovered", "recovered"); err != nil {
		t.Fatal(err)
	}
	old = net.start(t, config("old", "restored", "recovered"))
	defer old.stop()
	unrelated := net.start(t, config("unrelated"))
	defer unrelated.stop()

	for _, name := range []string{"restored", "recovered"} {
		t.Run(name, func(t *testing.T) {
			logFile, err := os.Create(dir + "/" + name + ".log")
			if err != nil {
				t.Fatal(err)
			}
			defer logFile.Close()
			cfg := config(name, "old", "unrelated")
			cfg.Logger = slog.New(slog.NewTextHandler(logFile, nil))
			m := net.start(t, cfg)
			defer m.stop()

			unrelated.endpoint.setPartitioned(true)
			if err := m.CheckSplitCluster(t.Context()); err != nil {
				t.Errorf("with the replaced cluster: got %v, want no error", err)
			}
			logged, err := os.ReadFile(logFile.Name())
			if err != nil || !strings.Contains(string(logged), "replaced cluster is still running") {
				t.Errorf("got log %q and error %v, want a warning about the replaced cluster", logged, err)
			}
			if err := old.CheckSplitCluster(t.Context()); !errors.Is(err, ErrRejected) {
				t.Errorf("on the replaced cluster's sole voter: got %v, want ErrRejected", err)
			}
			unrelated.endpoint.setPartitioned(false)
			if err := m.CheckSplitCluster(t.Context()); !errors.Is(err, ErrRejected) {
				t.Errorf("with an unrelated cluster too: got %v, want ErrRejected", err)
			}
		})
	}
}
