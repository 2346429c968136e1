package raftstore

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// TestLostDataDirectory checks that a running node acknowledges no write that a restart would not find.
func TestLostDataDirectory(t *testing.T) {
	for name, lose := range map[string]func(dir string) error{
		"deleted": os.RemoveAll,
		"renamed": func(dir string) error { return os.Rename(dir, dir+".old") },
		"replaced": func(dir string) error {
			return errors.Join(os.Rename(dir, dir+".old"), os.CopyFS(dir, os.DirFS(dir+".old")))
		},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := diskConfig(filepath.Join(t.TempDir(), "data"), "n")
			cfg.Deterministic = true // no goroutine creates segments while the directory is deleted or copied
			cfg.Fatal = func(error) {}
			s := open(t, cfg)
			defer s.Close()
			p := newPool(t, s)
			defer p.Close()
			mustDo(t, p, add("c", 1, store.RequestID{}))
			if err := lose(cfg.Dir); err != nil {
				t.Fatal(err)
			}
			if r := do(t, p, add("c", 1, store.RequestID{}))[0]; r.Code == quipu.CodeOK {
				t.Fatalf("got %+v, want an error", r)
			}
			poll.Until(t, "the store to fail", func() bool { return s.Err() != nil })
			err := s.Ready()
			if err == nil || errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), "deleted, moved or replaced") {
				t.Errorf("Ready: got %v, want the loss of the directory, and no repair", err)
			}
		})
	}
}
