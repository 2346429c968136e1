//go:build linux

package multiproc

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/quipudb/quipu/clients/go/persist/stream"
)

// The names in a workspace; see the package's documentation.
const (
	liveDir      = "live"
	stateDir     = "state"
	progressFile = stateDir + "/progress"
	// markerFile shows that the files beside it may have been exported, even if the state is gone.
	markerFile = liveDir + "/.quipu"
)

var (
	errLocked   = errors.New("another quipu run is using it")
	errReplaced = errors.New("another quipu run has replaced it")
)

// workspace is an open and locked workspace.
type workspace struct {
	root     string // the user's directory
	dir      string
	reporter stream.Reporter

	// mu guards the fields below, and is never held during a request to Quipu. Only the goroutine that exports changes
	// the accounts, and it does so without mu while it sends. No other goroutine may therefore save the progress.
	mu       sync.Mutex
	state    *os.File // the locked directory
	progress *progress
	mustSave bool // the progress file is missing, or lacks more than the growth of running processes

	files        []*file // in the order of their numbers
	byInode      map[uint64]*file
	lastFile     int       // the highest number of a file
	scanned      time.Time // the modification time of the live directory at the last scan
	missingSince time.Time // when the marker was first found missing

	poller
}

func (w *workspace) path(name string) string { return filepath.Join(w.dir, name) }

// openWorkspace locks a workspace, and creates it if necessary. A new one exports for source. If source is nil, the
// workspace must exist.
func openWorkspace(root, dir string, source *stream.Source, r stream.Reporter) (*workspace, error) {
	w := &workspace{root: root, dir: dir, reporter: r, byInode: make(map[uint64]*file)}
	var err error
	if w.state, err = w.lock(source != nil); err != nil {
		return nil, err
	}
	if err := w.load(source); err != nil {
		w.close()
		return nil, err
	}
	return w, nil
}

// lock returns the state directory. The lock also keeps systemd-tmpfiles from deleting old files in it.
func (w *workspace) lock(create bool) (*os.File, error) {
	if create {
		if err := os.MkdirAll(w.root, 0o700); err != nil {
			return nil, err
		}
		if err := makeDirLike(w.dir, w.root); err != nil {
			return nil, err
		}
		if err := os.Mkdir(w.path(stateDir), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
			return nil, err
		}
	}
	state, err := openFile(w.path(stateDir), os.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return nil, err
	}
	err = unix.Flock(int(state.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) || err == nil && !isAt(state, w.path(stateDir)) { // its owner has deleted it
		err = errLocked
	}
	if err != nil {
		state.Close()
		return nil, fmt.Errorf("lock %s: %w", w.dir, err)
	}
	return state, nil
}

// isAt reports whether path is a name of f.
func isAt(f *os.File, path string) bool {
	opened, openedErr := statFile(f)
	named, namedErr := statPath(path)
	return openedErr == nil && namedErr == nil && opened.id == named.id
}

// load reads the progress and finds the files. It starts anew if the progress is unusable.
func (w *workspace) load(source *stream.Source) error {
	info, err := statFile(w.state)
	if err != nil {
		return err
	}
	w.progress, err = readProgress(w.path(progressFile))
	if err == nil && w.progress.Dir != info.id {
		err = fmt.Errorf("%s: %w, or a copy", w.path(progressFile), errDamaged)
	}
	if isLost := errors.Is(err, fs.ErrNotExist) || errors.Is(err, errDamaged); isLost && source != nil {
		return w.reset(*source, info.id, err)
	}
	if err != nil {
		return err
	}
	for _, a := range w.progress.Accounts {
		a.complete(w.progress.Owned)
	}
	if err := w.loadLinks(true /* keepPositions */); err != nil {
		return err
	}
	return w.makeLive()
}

// reset starts a new progress. If there was an earlier one, any count in the existing files may have been exported, so
// they become baselines. Otherwise they count in full: a sidecar may start after its service.
func (w *workspace) reset(source stream.Source, id fileID, cause error) error {
	now := wallTime()
	w.progress = &progress{
		Version: progressVersion, Dir: id, Boot: stream.BootID(), Polled: now, Owned: now,
		Accounts: []*account{newAccount(stream.NewSource(source.Tenant, source.Service, source.Node))},
	}
	if err := w.loadLinks(false /* keepPositions */); err != nil {
		return err
	}
	if len(w.files) > 0 || !errors.Is(cause, fs.ErrNotExist) || exists(w.path(markerFile)) {
		w.reporter.Report(stream.DamageFailure, cause)
		if err := errors.Join(w.scanDir(liveDir), w.scanDir(mergeDir)); err != nil {
			return err
		}
		for _, f := range w.files {
			f.source = baseline
		}
	}
	if err := w.save(); err != nil {
		return err
	}
	return w.makeLive()
}

// makeLive creates the live directory and its marker, if they are missing.
func (w *workspace) makeLive() error {
	if exists(w.path(markerFile)) {
		return nil
	}
	if err := makeDirLike(w.path(liveDir), w.root); err != nil {
		return err
	}
	return writeFile(w.path(markerFile), nil)
}

// writeFile creates a file that the service can read, whichever user it runs as.
func writeFile(path string, data []byte) error {
	f, err := openFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Chmod(0o644), f.Close())
}

// repair recreates whatever someone has deleted of the workspace, from the state in memory. A running process keeps
// counting in its deleted files, and those are still open here. The caller must hold w.mu.
func (w *workspace) repair() error {
	isLocked := isAt(w.state, w.path(stateDir))
	if !isLocked {
		state, err := w.lock(true /* create */)
		if err != nil {
			return err
		}
		info, err := statFile(state)
		if err == nil && exists(w.path(progressFile)) {
			err = fmt.Errorf("%s: %w", w.dir, errReplaced)
		}
		if err != nil {
			state.Close()
			return err
		}
		w.state.Close()
		w.state, w.progress.Dir = state, info.id
	}
	if !isLocked || !w.mustSave && !exists(w.path(progressFile)) {
		w.reporter.Report(stream.DamageFailure, fmt.Errorf("%s was deleted", w.path(progressFile)))
		w.mustSave, w.scanned = true, time.Time{}
		for _, f := range w.files {
			f.isLinked = false
		}
	}
	return w.repairLive()
}

// repairLive recreates the live directory once it has been missing for a while. A start script may be about to create
// it again, and would fail if it existed.
func (w *workspace) repairLive() error {
	switch {
	case exists(w.path(markerFile)):
		w.missingSince = time.Time{}
	case w.missingSince.IsZero():
		w.missingSince = time.Now()
	case time.Since(w.missingSince) >= scanInterval:
		w.missingSince = time.Time{}
		return w.makeLive()
	}
	return nil
}

// own records that the workspace's wrapper or sidecar is alive.
func (w *workspace) own() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if now := wallTime(); now.Sub(w.progress.Owned).Abs() >= time.Minute {
		w.progress.Owned, w.mustSave = now, true
	}
}

// account returns the account to which the files add.
func (w *workspace) account() *account { return w.progress.Accounts[len(w.progress.Accounts)-1] }

// save writes the progress. The caller must hold w.mu, unless it has not shared w yet.
func (w *workspace) save() error {
	if !isAt(w.state, w.path(stateDir)) {
		return fmt.Errorf("%s was deleted", w.path(stateDir))
	}
	w.progress.LastFile, w.progress.Positions = w.lastFile, make(map[int][]float64)
	for _, f := range w.files {
		if f.source == inMemory {
			w.progress.Positions[f.number] = f.positions
		}
	}
	if err := w.progress.write(w.state, w.path(progressFile)); err != nil {
		return err
	}
	w.mustSave = false
	for _, a := range w.progress.Accounts {
		a.mustSave = false
	}
	return nil
}

// saveIfNeeded is like save, but does nothing if the next run could do without.
func (w *workspace) saveIfNeeded() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	mustSave := w.mustSave
	for _, a := range w.progress.Accounts {
		mustSave = mustSave || a.mustSave
	}
	if !mustSave {
		return nil
	}
	return w.save()
}

// remove deletes a workspace whose counts are all in Quipu. The state outlasts the files, or they would count again.
func (w *workspace) remove() error {
	for _, name := range []string{liveDir, mergeDir, stateDir} {
		if err := os.RemoveAll(w.path(name)); err != nil {
			return err
		}
	}
	_ = os.Remove(w.dir) // a wrapper may have started to use it
	return nil
}

func (w *workspace) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, f := range w.files {
		f.close()
	}
	w.state.Close()
}
