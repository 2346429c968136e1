package reload

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// parseSum adds up files that each hold one integer.
func parseSum(contents [][]byte) (*int, error) {
	var sum int
	for _, c := range contents {
		n, err := strconv.Atoi(string(c))
		if err != nil {
			return nil, err
		}
		sum += n
	}
	return &sum, nil
}

func writeFile(t *testing.T, path, content string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestNewRejectsInvalidFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "number")
	if _, err := New(parseSum, path); !os.IsNotExist(err) {
		t.Errorf("missing file: got %v, want a not-exist error", err)
	}
	writeFile(t, path, "")
	if _, err := New(parseSum, path); err == nil || !strings.Contains(err.Error(), path) {
		t.Errorf("empty file: got %v, want an error that names the file", err)
	}
}

func TestWatcher(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := filepath.Join(t.TempDir(), "a"), filepath.Join(t.TempDir(), "b")
		writeFile(t, a, "1")
		writeFile(t, b, "10")
		sum, err := New(parseSum, a, b)
		if err != nil {
			t.Fatal(err)
		}
		var log strings.Builder
		w := NewWatcher(slog.New(slog.NewTextHandler(&log, nil)))
		w.Add("sum", sum)

		for _, step := range []struct {
			name   string
			change func()
			want   int
			ok     bool
			logged string // the only message that the step may log
		}{
			{"unchanged", func() {}, 11, true, ""},
			{"changed", func() { writeFile(t, b, "20") }, 21, true, "reloaded"},
			{"invalid", func() { writeFile(t, a, "x") }, 21, false, "invalid syntax"},
			{"missing", func() { os.Remove(a) }, 21, false, "no such file"},
			{"restored", func() { writeFile(t, a, "1") }, 21, true, "reloaded"},
		} {
			log.Reset()
			step.change()
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			w.Run(ctx, time.Second)
			cancel()
			if got, ok := *sum.Load(), w.Status()["sum"]; got != step.want || ok != step.ok {
				t.Errorf("%s: got value %d and status %v, want %d and %v", step.name, got, ok, step.want, step.ok)
			}
			if got := log.String(); !strings.Contains(got, step.logged) || strings.Count(got, "\n") != min(len(step.logged), 1) {
				t.Errorf("%s: got log %q, want only %q", step.name, got, step.logged)
			}
		}
	})
}
