//go:build linux

package multiproc

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/persist/stream"
	"github.com/quipudb/quipu/clients/go/quipu"
)

const (
	// scanInterval is how soon a new file gets its link. If a service deletes it before that, its counts are lost.
	scanInterval = 250 * time.Millisecond
	// scanPausePerFile keeps the scans of a large directory from using much CPU time.
	scanPausePerFile = time.Millisecond
)

// Config configures an Exporter. All fields but Node and IsSidecar are required.
type Config struct {
	// Client supplies Quipu's addresses, the tenant, the token and the TLS settings.
	Client *client.Client
	// Service and Node become the labels job and instance.
	Service, Node string
	// Dir is the absolute path of a directory that outlives the service. It is created if necessary.
	Dir string
	// SpareParent is a directory that all users can write. If Dir is unusable, a private directory in it takes its place.
	SpareParent string
	// IsSidecar is true if the service starts by itself, and counts in Dir/live.
	IsSidecar bool
	// Interval is the time between exports.
	Interval time.Duration
	Logger   *slog.Logger
}

// Exporter exports the files in which a service counts. None of its faults may stop the service, so it returns no
// errors. It logs them, and counts them in Quipu.
type Exporter struct {
	config Config
	source stream.Source
	sender stream.Sender
	status *status

	// root and dir are those of the workspace. They are empty if there can be none.
	root, dir string
	workspace atomic.Pointer[workspace] // nil while it cannot be opened

	// These belong to the goroutine that exports.
	takenOver            time.Time // when the other workspaces were last exported
	hasPolled, isChecked bool      // see checkInUse

	stop  context.CancelFunc
	loops sync.WaitGroup
}

// Start prepares the directory for a start of the service, and begins to export in the background. It does not wait for
// Quipu. The caller must call Close.
func Start(config Config) *Exporter {
	source := stream.NewSource(config.Client.Tenant(), config.Service, config.Node)
	e := &Exporter{config: config, source: source, status: newStatus(config.Logger, source)}
	e.sender = stream.Sender{Transport: config.Client.Transport(), Reporter: e.status}
	if config.IsSidecar {
		e.root, e.dir = config.Dir, config.Dir
	} else {
		e.survive(func() {
			if w := e.prepare(); w != nil {
				e.root, e.dir = w.root, w.dir
				e.workspace.Store(w)
			}
		})
	}
	var ctx context.Context
	ctx, e.stop = context.WithCancel(context.Background())
	e.loops.Go(func() { e.repeat(ctx, func() time.Duration { return e.round(ctx) }) })
	e.loops.Go(func() { e.repeat(ctx, e.scan) }) // also while Quipu is slow
	return e
}

// LiveDir returns the value for PROMETHEUS_MULTIPROC_DIR. It is empty if no directory can be used.
func (e *Exporter) LiveDir() string {
	if e.dir == "" {
		return ""
	}
	return e.dir + "/" + liveDir
}

// Close exports the remaining counts. If Quipu does not have them after the timeout, they stay in the directory.
func (e *Exporter) Close(timeout time.Duration) {
	e.stop()
	e.loops.Wait()
	e.survive(func() {
		w := e.poll(true /* all */)
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		var err error
		if w != nil {
			defer w.close()
			err = e.export(ctx, w, true /* isLast */)
		}
		if e.takenOver.IsZero() {
			err = errors.Join(err, e.takeOver(ctx))
		}
		if err != nil {
			e.config.Logger.Warn("cannot export the last metrics to Quipu; the next run will",
				"dir", e.config.Dir, "error", err)
		}
		_ = e.status.export(ctx, e) // the log has these failures
	})
}

// repeat calls step until ctx ends. step returns the pause before its next call.
func (e *Exporter) repeat(ctx context.Context, step func() time.Duration) {
	for ctx.Err() == nil {
		pause := e.config.Interval
		e.survive(func() { pause = step() })
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}

// survive calls f. A bug in it must not end this process, because the service would end too.
func (e *Exporter) survive(f func()) {
	defer func() {
		if r := recover(); r != nil {
			e.status.Report(stream.ExportFailure, fmt.Errorf("panic: %v\n%s", r, debug.Stack()))
		}
	}()
	f()
}

func (e *Exporter) scan() (pause time.Duration) {
	w := e.workspace.Load()
	if w == nil {
		return scanInterval
	}
	files, _ := w.scanIfChanged() // the next round scans too, and reports the error
	return max(scanInterval, time.Duration(files)*scanPausePerFile)
}

func (e *Exporter) round(ctx context.Context) (pause time.Duration) {
	var err error
	if w := e.poll(false /* all */); w != nil {
		err = e.export(ctx, w, false /* isLast */)
	}
	if err == nil && time.Since(e.takenOver) >= stream.RefreshInterval {
		if err = e.takeOver(ctx); ctx.Err() == nil {
			e.takenOver = time.Now()
		}
	}
	if statusErr := e.status.export(ctx, e); err == nil {
		err = statusErr
	}
	if ctx.Err() == nil { // an export that Close interrupts says nothing about Quipu
		e.status.Report(stream.ExportFailure, err)
	}
	return e.config.Interval
}

// poll reads the files of the exporter's workspace, and returns it. It opens the workspace if necessary, and returns
// nil if that fails.
func (e *Exporter) poll(all bool) *workspace {
	if e.dir == "" {
		e.status.Report(directoryFailure, errors.New("no directory was usable at the start, so nothing is exported"))
		return nil
	}
	w := e.workspace.Load()
	if w == nil {
		var err error
		if w, err = e.open(); err != nil {
			e.status.Report(directoryFailure, err)
			return nil
		}
		e.workspace.Store(w)
	}
	err := w.poll(all)
	e.status.Report(stream.FileFailure, err)
	e.status.Report(stream.FileFailure, checkSpace(e.root)) // the service needs more room than the exporter
	if errors.Is(err, errReplaced) {
		e.workspace.Store(nil)
		w.close()
		return nil
	}
	w.own()
	e.checkInUse(w)
	return w
}

// checkInUse reports once if no process has counted in the first minute. It must follow each poll.
func (e *Exporter) checkInUse(w *workspace) {
	hasCounted := w.isRunning || e.hasPolled && w.hasGrown // the first poll finds the counts of earlier runs
	e.hasPolled, w.hasGrown = true, false
	switch {
	case hasCounted:
		e.isChecked = true
	case !e.isChecked && time.Since(e.status.started) >= time.Minute:
		e.isChecked = true
		e.status.Report(unusedFailure, fmt.Errorf("it needs a Prometheus client, in Node.js also "+
			"--require quipu-client/persist, and PROMETHEUS_MULTIPROC_DIR must be %s", e.LiveDir()))
	}
}

// open opens the workspace of a service that may already be running. If the workspace has counted under other names,
// what its files have counted so far keeps those.
func (e *Exporter) open() (*workspace, error) {
	w, err := openWorkspace(e.root, e.dir, &e.source, e.status)
	if err != nil || w.account().isFor(e.source) {
		return w, err
	}
	if err := w.poll(true /* all */); err != nil {
		w.close()
		return nil, err
	}
	next := newAccount(stream.NewSource(e.source.Tenant, e.source.Service, e.source.Node))
	w.progress.Accounts, w.mustSave = append(w.progress.Accounts, next), true
	for _, f := range w.files {
		f.slots = nil
	}
	return w, nil
}

// export sends the sums of a workspace. isLast is true if the workspace is about to be closed.
func (e *Exporter) export(ctx context.Context, w *workspace, isLast bool) error {
	var saveErr error
	save := func() error {
		saveErr = w.saveIfNeeded()
		return saveErr
	}
	var errs []error
	current := w.account()
	for _, a := range slices.Backward(w.progress.Accounts) { // the token may no longer allow an earlier one
		err := a.export(ctx, e, a == current && w.isRunning && !isLast, save)
		if errors.Is(err, quipu.ErrForbidden) && a.isFor(e.source) {
			err = fmt.Errorf("%w: check --tenant, and the token's permissions", err)
		}
		if err != nil && !errors.Is(err, saveErr) {
			errs = append(errs, err)
		}
	}
	w.mu.Lock()
	w.progress.Accounts = slices.DeleteFunc(w.progress.Accounts,
		func(a *account) bool { return a != current && a.isExported() })
	w.mustSave = w.mustSave || isLast // the next run need not repeat what Quipu has acknowledged
	w.mu.Unlock()
	if saveErr == nil {
		_ = save() // values that Quipu has refused no longer count as offered
	}
	e.status.Report(stream.FileFailure, saveErr)
	return errors.Join(errs...)
}
