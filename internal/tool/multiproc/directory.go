//go:build linux

package multiproc

// Wrappers can share a directory, at once or in turn. Each takes a workspace of its own in it, and exports what others
// have left in theirs. Those counts keep the names under which they were made.

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"time"

	"github.com/quipudb/quipu/clients/go/persist/stream"
)

const (
	// maxReplicas is how many wrappers with the same names can use a directory at once.
	maxReplicas = 1000
	// lockWait is how long a wrapper waits for its first workspace, which another may be exporting.
	lockWait = time.Second
	// keepAbandoned is how long a workspace outlasts its wrapper, so that /metrics can continue after a restart.
	keepAbandoned = time.Hour
)

var workspaceName = regexp.MustCompile(`^[0-9a-f]{16}-\d+$`)

// nameFor returns a file name that depends on all of parts. Later releases must find the same name.
func nameFor(parts ...string) string {
	hash := sha256.New()
	for _, part := range parts {
		hash.Write(append([]byte(part), 0))
	}
	return fmt.Sprintf("%.8x", hash.Sum(nil))
}

// spareDir returns the directory that takes the place of an unusable Config.Dir. A restart finds it again.
func (e *Exporter) spareDir() string {
	return filepath.Join(e.config.SpareParent, "quipu-"+nameFor(fmt.Sprint(os.Geteuid()), e.config.Dir))
}

// prepare returns a workspace in which the service can start, or nil.
func (e *Exporter) prepare() *workspace {
	w, err := e.prepareIn(e.config.Dir)
	if err == nil {
		return w
	}
	spareErr := makePrivateDir(e.spareDir())
	if spareErr == nil {
		w, spareErr = e.prepareIn(e.spareDir())
	}
	if spareErr != nil {
		e.status.Report(directoryFailure, fmt.Errorf("%w; nothing is exported, because of: %w", err, spareErr))
		return nil
	}
	e.status.Report(directoryFailure, fmt.Errorf("%w; using %s instead, whose latest counts a container's crash loses",
		err, e.spareDir()))
	return w
}

func (e *Exporter) prepareIn(root string) (*workspace, error) {
	w, err := e.openFreeWorkspace(root)
	if err != nil {
		return nil, err
	}
	_ = copyPermissions(w.dir, root)               // in case they have changed; a service that cannot write says so
	e.status.Report(stream.FileFailure, w.merge()) // without it, /metrics is only slower
	if err := checkSpace(root); err != nil {
		w.close()
		return nil, err
	}
	return w, nil
}

// openFreeWorkspace opens the first workspace with this wrapper's names that no other has locked.
func (e *Exporter) openFreeWorkspace(root string) (w *workspace, err error) {
	name := nameFor(e.source.Tenant, e.source.Service, e.source.Node)
	deadline := time.Now().Add(lockWait)
	for replica := 1; replica <= maxReplicas; {
		w, err = openWorkspace(root, filepath.Join(root, fmt.Sprint(name, "-", replica)), &e.source, e.status)
		if !errors.Is(err, errLocked) {
			break
		}
		if time.Now().Before(deadline) {
			time.Sleep(lockWait / 20)
		} else {
			replica++
		}
	}
	return w, err
}

// takeOver exports the workspaces that no wrapper has locked.
func (e *Exporter) takeOver(ctx context.Context) error {
	roots := []string{e.config.Dir}
	if isPrivateDir(e.spareDir()) {
		roots = append(roots, e.spareDir())
	}
	var errs []error
	for _, root := range roots {
		entries, _ := os.ReadDir(root) // opening the exporter's own workspace reports that
		for _, entry := range entries {
			if entry.IsDir() && workspaceName.MatchString(entry.Name()) && ctx.Err() == nil {
				errs = append(errs, e.takeOverWorkspace(ctx, root, filepath.Join(root, entry.Name())))
			}
		}
	}
	return errors.Join(errs...)
}

// takeOverWorkspace exports one workspace, and deletes it if it has been abandoned.
func (e *Exporter) takeOverWorkspace(ctx context.Context, root, dir string) error {
	w, err := openWorkspace(root, dir, nil /* source */, e.status)
	if err != nil {
		// Without a progress, the names are unknown. The workspace's own wrapper can still start it anew.
		if !errors.Is(err, errLocked) && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, errDamaged) {
			e.status.Report(stream.FileFailure, err)
		}
		return nil
	}
	defer w.close()
	e.status.Report(stream.FileFailure, w.merge()) // frees the space of its files
	pollErr := w.poll(true /* all */)
	e.status.Report(stream.FileFailure, pollErr)
	if err := e.export(ctx, w, true /* isLast */); err != nil {
		return fmt.Errorf("the counts that an earlier run has left in %s (to discard them, delete it): %w", dir, err)
	}
	if pollErr == nil && len(w.files) == 0 && w.account().isExported() && time.Since(w.progress.Owned) > keepAbandoned {
		e.status.Report(stream.FileFailure, w.remove())
	}
	return nil
}
