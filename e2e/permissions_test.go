package e2e

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// withUmask returns a command prefix that sets the umask.
func withUmask(mask string) []string {
	return []string{"sh", "-c", "umask " + mask + ` && exec "$@"`, "sh"}
}

// checkPrivate checks the mode of everything below root, and that each of the wanted suffixes matches a
// path.
func checkPrivate(t *testing.T, root string, wantSuffixes ...string) {
	t.Helper()
	err := filepath.Walk(root, func(path string, info fs.FileInfo, err error) error {
		if err != nil || path == root {
			return err
		}
		want := fs.FileMode(0o600)
		if info.IsDir() {
			want = 0o700
		}
		if got := info.Mode().Perm(); got != want {
			t.Errorf("%s: got mode %o, want %o", path, got, want)
		}
		wantSuffixes = slices.DeleteFunc(wantSuffixes, func(s string) bool { return strings.HasSuffix(path, s) })
		return nil
	})
	if err != nil || len(wantSuffixes) > 0 {
		t.Errorf("walk %s: got error %v and no files for %q", root, err, wantSuffixes)
	}
}

// TestFilesArePrivate checks that every command creates files with mode 0600 and directories with mode
// 0700, even if the umask allows more.
func TestFilesArePrivate(t *testing.T) {
	s := newServer(t)
	s.wrapper = withUmask("000")
	out := t.TempDir()
	run := func(args ...string) {
		t.Helper()
		argv := slices.Concat(s.wrapper, []string{binary}, args)
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Dir = out
		if output, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("quipu %s: %v\n%s", strings.Join(args, " "), err, output)
		}
	}

	// An existing directory keeps its mode, and does not prevent the node from starting.
	if err := os.Chmod(s.dir, 0o775); err != nil {
		t.Fatal(err)
	}
	s.start()
	s.mustRun("add", "hits", "1")
	run("backup", "quipu.backup", "--server", "http://"+s.httpAddr)
	s.stop()
	checkContains(t, s.out.String(), "data directory is writable by other users")
	if info, err := os.Stat(s.dir); err != nil || info.Mode().Perm() != 0o775 {
		t.Errorf("existing directory: got %v, %v, want mode 775", info, err)
	}
	checkPrivate(t, s.dir, "NODE", "LOCK", ".sst")

	run("restore", "quipu.backup", "--data", "new/restored", "--node", "n")
	t.Cleanup(func() { run("down", "--data", "cluster") })
	run("up", "--detach", "--data", "cluster", "--nodes", "1", "--lb", "none", "--http-port", "0", "--resp-port", "0")
	run("down", "--data", "cluster")
	checkPrivate(t, out, "quipu.backup", "restored/NODE", ".sst", "cluster.json", "n1.log", "n1/NODE")
}
