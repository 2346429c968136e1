// Package reload keeps values that are parsed from files, such as certificates, up to date.
//
// It detects a change by comparing the files' contents. Unlike modification times and file system
// notifications, that also works when a file is replaced through a symbolic link, as Kubernetes does.
package reload

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Value holds the last valid result of parsing a list of files. It is safe for concurrent use.
type Value[T any] struct {
	parse   func(contents [][]byte) (*T, error)
	paths   []string
	current atomic.Pointer[T]

	mu       sync.Mutex // serializes reloads
	contents [][]byte   // the input from which current was parsed
}

// New reads the files and passes their contents to parse, in the order of paths. It returns an error if
// a file is unreadable or parse fails.
func New[T any](parse func(contents [][]byte) (*T, error), paths ...string) (*Value[T], error) {
	v := &Value[T]{parse: parse, paths: paths}
	if _, err := v.Reload(); err != nil {
		return nil, err
	}
	return v, nil
}

// Load returns the current value, which the caller must not modify. The pointer changes only when the
// files do.
func (v *Value[T]) Load() *T { return v.current.Load() }

// Reload rereads the files and reports whether it replaced the value. On error it keeps the old value.
func (v *Value[T]) Reload() (changed bool, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	contents := make([][]byte, len(v.paths))
	for i, path := range v.paths {
		if contents[i], err = os.ReadFile(path); err != nil {
			return false, err
		}
	}
	if v.Load() != nil && slices.EqualFunc(contents, v.contents, bytes.Equal) {
		return false, nil
	}
	parsed, err := v.parse(contents)
	if err != nil {
		return false, fmt.Errorf("%s: %w", strings.Join(v.paths, ", "), err)
	}
	v.contents = contents
	v.current.Store(parsed)
	return true, nil
}

// Reloader is implemented by every [Value].
type Reloader interface {
	Reload() (changed bool, err error)
}

// Watcher reloads a set of values and logs the results. It is safe for concurrent use.
type Watcher struct {
	logger *slog.Logger

	mu      sync.Mutex
	entries []*entry
}

type entry struct {
	name    string
	value   Reloader
	failure string // the error of the last reload, or empty if it succeeded
}

// NewWatcher returns a Watcher without values.
func NewWatcher(logger *slog.Logger) *Watcher { return &Watcher{logger: logger} }

// Add registers a value. The name identifies it in the log and in [Watcher.Status].
func (w *Watcher) Add(name string, value Reloader) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.entries = append(w.entries, &entry{name: name, value: value})
}

// Run calls Reload at the given interval until ctx is done.
func (w *Watcher) Run(ctx context.Context, interval time.Duration) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			w.Reload()
		case <-ctx.Done():
			return
		}
	}
}

// Reload reloads every value. It logs each change, and each failure that differs from the previous one.
func (w *Watcher) Reload() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, e := range w.entries {
		changed, err := e.value.Reload()
		if err != nil {
			if err.Error() != e.failure {
				w.logger.Error("reload failed; keeping the previous version", "file", e.name, "error", err)
			}
			e.failure = err.Error()
			continue
		}
		if changed || e.failure != "" {
			w.logger.Info("reloaded", "file", e.name)
		}
		e.failure = ""
	}
}

// Status reports, by name, whether the last reload of each value succeeded.
func (w *Watcher) Status() map[string]bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	status := make(map[string]bool, len(w.entries))
	for _, e := range w.entries {
		status[e.name] = e.failure == ""
	}
	return status
}
