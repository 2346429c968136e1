package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// running holds the resources of the current scenario. Fatalf never releases the lock, so that goroutines that
// fail because their server is being stopped do not hide the first error.
var running struct {
	sync.Mutex
	dir      string // holds logs, and the subdirectory dataDir
	cleanups []func()
}

const dataDir = "data"

// currentCase holds the name of the case that is running, for messages.
var currentCase atomic.Value

func createWorkDir() {
	dir := Must(os.MkdirTemp("", "quipu-bench-"))
	Check(os.Mkdir(filepath.Join(dir, dataDir), 0o755))
	running.Lock()
	defer running.Unlock()
	running.dir = dir
}

// TempDir returns a new directory, which is removed at the end of the scenario.
func TempDir() string { return Must(os.MkdirTemp(filepath.Join(running.dir, dataDir), "")) }

// Cleanup arranges for f to run at the end of the scenario, even if that fails. f must not call Fatalf.
func Cleanup(f func()) {
	running.Lock()
	defer running.Unlock()
	running.cleanups = append(running.cleanups, f)
}

func finishScenario() {
	running.Lock()
	defer running.Unlock()
	runCleanups()
	logError(os.RemoveAll(running.dir))
	running.dir = ""
}

func runCleanups() {
	for _, f := range slices.Backward(running.cleanups) {
		f()
	}
	running.cleanups = nil
}

// Logf prints a message on standard error.
func Logf(format string, args ...any) { fmt.Fprintf(os.Stderr, "bench: "+format+"\n", args...) }

// logError reports an error during cleanup, where Fatalf must not be called.
func logError(err error) {
	if err != nil {
		Logf("cleanup failed: %v", err)
	}
}

// Fatalf stops all servers and exits with status 1. It keeps the servers' logs. Any goroutine may call it.
func Fatalf(format string, args ...any) {
	running.Lock()
	Logf(format, args...)
	runCleanups()
	if running.dir != "" {
		logError(os.RemoveAll(filepath.Join(running.dir, dataDir)))
		Logf("failed in %v; the logs are in %s", currentCase.Load(), running.dir)
	}
	os.Exit(1)
}

// Check calls Fatalf if err is not nil.
func Check(err error) {
	if err != nil {
		Fatalf("%v", err)
	}
}

// Must returns value, or calls Fatalf if err is not nil.
func Must[T any](value T, err error) T {
	Check(err)
	return value
}

// WaitFor calls check until it returns nil. After two minutes, it calls Fatalf with the last error.
func WaitFor(check func() error) {
	deadline := time.Now().Add(2 * time.Minute)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) {
			Fatalf("timed out: %v", err)
		}
		time.Sleep(10 * time.Millisecond)
	}
}
