package cli

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/ledger/backupfile"
	"github.com/quipudb/quipu/internal/raftstore/datadir"
)

func httpGet(t *testing.T, url string) []byte {
	t.Helper()
	resp, err := http.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return body
}

func lastBackupTime(t *testing.T, addr string) int64 {
	t.Helper()
	match := regexp.MustCompile(`(?m)^quipu_last_backup_timestamp_seconds (.*)`).FindSubmatch(httpGet(t,
		"http://"+addr+"/metrics"))
	if match == nil {
		t.Fatal("the metric is missing")
	}
	seconds, _ := strconv.ParseFloat(string(match[1]), 64)
	return int64(seconds)
}

// olderBackups returns a directory with a backup of the archive's cluster for each of the last three days.
func olderBackups(t *testing.T, archive []byte) (dir string, paths []string) {
	t.Helper()
	dir = t.TempDir()
	info, err := backupfile.Copy(t.Context(), io.Discard, bytes.NewReader(archive))
	if err != nil {
		t.Fatal(err)
	}
	for day := -3; day < 0; day++ {
		e, _ := backupfile.Dir(dir).Entry(info.Cluster, time.Now().AddDate(0, 0, day))
		if err := os.WriteFile(e.Path, archive, 0o600); err != nil {
			t.Fatal(err)
		}
		paths = append(paths, e.Path)
	}
	return dir, paths
}

func TestBackupToDirectory(t *testing.T) {
	addr := startNode(t)
	dir, old := olderBackups(t, httpGet(t, "http://"+addr+"/v1/backup"))
	if got := lastBackupTime(t, addr); got != 0 {
		t.Errorf("got the time %d before a backup was verified, want 0", got)
	}
	expectOutput(t, "add hits 7", "7")
	start := time.Now().Unix()
	expectExit(t, "backup --keep 2 --dir "+dir, 0, "deleted "+old[1])
	if got := lastBackupTime(t, addr); got < start || got > time.Now().Unix() {
		t.Errorf("got the time %d, want at least %d and not in the future", got, start)
	}
	listed := strings.Fields(run(t, "backup --list --server 127.0.0.1:1 --dir "+dir, 0))
	if len(listed) != 2 || listed[0] != old[2] {
		t.Fatalf("got backups %q, want %s and a new one", listed, old[2])
	}
	expectExit(t, "verify "+listed[1], 0, "default: 1 counters (sum 7)")

	for _, args := range []string{
		"", "file --dir " + dir, "file --keep 1", "file --list", "--keep=-1 --dir " + dir, `--dir ""`,
	} {
		run(t, "backup "+args, exitUsage)
	}
	expectExit(t, "backup --dir "+dir+"/unmounted", exitFailure, "no such file")
}

// TestBackupOfNewerRelease checks that a backup job keeps working if the nodes are upgraded before it, and that the
// other commands do not call its backups corrupt.
func TestBackupOfNewerRelease(t *testing.T) {
	original, err := backupfile.NewReader(t.Context(), bytes.NewReader(httpGet(t, "http://"+startNode(t)+"/v1/backup")))
	if err != nil {
		t.Fatal(err)
	}
	info := original.Info
	info.LedgerVersion++
	var archive bytes.Buffer
	w, err := backupfile.NewWriter(&archive, info)
	if err != nil {
		t.Fatal(err)
	}
	if err := w.Finish(); err != nil {
		t.Fatal(err)
	}
	dir, old := olderBackups(t, archive.Bytes())
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			t.Errorf("got a request for %s, but the backup was not verified", r.URL.Path)
		}
		w.Write(archive.Bytes())
	}))
	defer server.Close()

	versions := fmt.Sprintf("has ledger version %d, but this release supports at most version %d",
		info.LedgerVersion, original.LedgerVersion)
	expectExit(t, "backup --keep 1 --dir "+dir+" --server "+server.URL+" --cluster "+info.Cluster, 0, versions)
	listed := strings.Fields(run(t, "backup --list --dir "+dir, 0))
	if len(listed) != len(old)+1 {
		t.Fatalf("got the backups %q, want %q and a new one", listed, old)
	}
	newest, data := listed[len(old)], filepath.Join(t.TempDir(), "data")
	expectExit(t, "verify "+newest, exitFailure, versions)
	expectExit(t, "restore "+newest+" --data "+data, exitFailure, versions)
	if datadir.HasNodeData(data) {
		t.Error("the restore has left data behind")
	}
}

// TestFailedBackupChangesNothing checks that a failed run leaves the directory as it was, and records no time.
func TestFailedBackupChangesNothing(t *testing.T) {
	archive := httpGet(t, "http://"+startNode(t)+"/v1/backup")
	dir, want := olderBackups(t, archive)
	flipped := slices.Clone(archive)
	flipped[len(flipped)/2] ^= 1
	send := func(data []byte, hang bool) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			if len(data) > 0 {
				w.Write(data)
				http.NewResponseController(w).Flush()
			}
			if hang {
				<-r.Context().Done()
			}
		}
	}
	for _, c := range []struct {
		name, flags, tempDir, message string
		handler                       http.HandlerFunc
	}{
		{name: "error", message: "404", handler: http.NotFound},
		{name: "empty", message: "invalid backup", handler: send(nil, false)},
		{name: "truncated", message: "truncated", handler: send(archive[:len(archive)-1], false)},
		{name: "corrupt", message: "invalid backup", handler: send(flipped, false)},
		{name: "no response", flags: "--stall-timeout 100ms", message: "sent nothing", handler: send(nil, true)},
		{name: "stalled", flags: "--stall-timeout 100ms", message: "sent nothing", handler: send(archive[:2000], true)},
		{name: "not verified", tempDir: "/missing", message: "verify the backup", handler: send(archive, false)},
	} {
		t.Run(c.name, func(t *testing.T) {
			mux := http.NewServeMux()
			mux.Handle("GET /v1/backup", c.handler)
			mux.HandleFunc("POST /", func(http.ResponseWriter, *http.Request) { t.Error("the time was recorded") })
			server := httptest.NewServer(mux)
			defer server.Close()
			cmd := quipuCommand(t, fmt.Sprintf("backup --keep 1 --dir %s --server %s %s", dir, server.URL, c.flags))
			cmd.Env = append(cmd.Env, "TMPDIR="+c.tempDir)
			if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), c.message) {
				t.Errorf("got %q and error %v, want a failure with %q", out, err, c.message)
			}
			if got, _ := filepath.Glob(dir + "/*"); !slices.Equal(got, want) {
				t.Errorf("got files %q, want %q", got, want)
			}
		})
	}
}

// TestBackupTriesEachServer lists a dead, an unready and a hung server before the one that works.
func TestBackupTriesEachServer(t *testing.T) {
	unready := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	defer unready.Close()
	hung := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
	defer hung.Close()
	addr := startNode(t)
	servers := strings.Join([]string{"127.0.0.1:1", unready.URL, hung.URL, addr}, ",")
	expectExit(t, "backup --timeout 3s --stall-timeout 3s --dir "+t.TempDir()+" --server "+servers,
		0, "trying the next server")
	if lastBackupTime(t, addr) == 0 {
		t.Error("the time of the backup was not recorded")
	}
}

// TestBackupStartsOver lists a server that fails in the middle of a backup before one that works.
func TestBackupStartsOver(t *testing.T) {
	addr, dir := startNode(t), t.TempDir()
	partial := httpGet(t, "http://"+addr+"/v1/backup")[:1500]
	broken := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Write(partial) }))
	defer broken.Close()
	expectOutput(t, "add hits 7", "7")

	backup := fmt.Sprintf("backup --server %s,%s ", broken.URL, addr)
	expectExit(t, backup+"--dir "+dir, 0, "trying the next server")
	expectExit(t, backup+dir+"/single.tar", 0, "trying the next server")
	files, _ := filepath.Glob(dir + "/*")
	if len(files) != 2 {
		t.Errorf("got files %q, want two backups", files)
	}
	for _, file := range files {
		expectExit(t, "verify "+file, 0, "default: 1 counters (sum 7)")
	}

	if out, err := quipuCommand(t, backup+"-").Output(); err == nil || !bytes.Equal(out, partial) {
		t.Errorf("standard output: got %d bytes and error %v, want a failure after %d bytes", len(out), err, len(partial))
	}
}

func TestBackupRejectsTwoClusters(t *testing.T) {
	old, current := startNode(t), startNode(t)
	dir, want := olderBackups(t, httpGet(t, "http://"+old+"/v1/backup"))
	expectExit(t, fmt.Sprintf("backup --keep 1 --dir %s --server %s,127.0.0.1:1,%s", dir, old, current),
		exitFailure, "one cluster's nodes")
	if got, _ := filepath.Glob(dir + "/*"); !slices.Equal(got, want) {
		t.Errorf("got files %q, want %q", got, want)
	}
}

// TestBackupOfReplacedCluster reaches an old node while the cluster that replaced it is down.
func TestBackupOfReplacedCluster(t *testing.T) {
	old := startNode(t)
	dir, want := olderBackups(t, httpGet(t, "http://"+old+"/v1/backup"))
	later, _ := backupfile.Dir(dir).Entry(strings.Repeat("a", 32), time.Now().Add(-time.Hour))
	if err := os.WriteFile(later.Path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	want = append(want, later.Path)

	backup := "backup --timeout 3s --keep 1 --dir " + dir + " --server "
	expectExit(t, backup+"127.0.0.1:1,"+old, exitFailure, "may have been replaced")
	if got, _ := filepath.Glob(dir + "/*"); !slices.Equal(got, want) {
		t.Errorf("got files %q, want %q", got, want)
	}
	expectExit(t, backup+old, 0, "may have been replaced")
}

// TestBackupOfExpectedCluster reaches an old node before the cluster that replaced it has a backup.
func TestBackupOfExpectedCluster(t *testing.T) {
	old, current := startNode(t), startNode(t)
	dir, want := olderBackups(t, httpGet(t, "http://"+old+"/v1/backup"))
	info, err := backupfile.Copy(t.Context(), io.Discard, bytes.NewReader(httpGet(t, "http://"+current+"/v1/backup")))
	if err != nil {
		t.Fatal(err)
	}

	backup := "backup --timeout 3s --server 127.0.0.1:1,"
	expected := " --cluster " + info.Cluster + " "
	for _, target := range []string{"--keep 1 --dir " + dir, dir + "/single.tar", "-"} {
		expectExit(t, backup+old+expected+target, exitFailure, "but --cluster is "+info.Cluster)
	}
	for _, target := range []string{"-", "--list --dir " + dir} {
		if out, _ := quipuCommand(t, backup+old+expected+target).Output(); len(out) > 0 {
			t.Errorf("%s: got %d bytes of output, want none", target, len(out))
		}
	}
	if got, _ := filepath.Glob(dir + "/*"); !slices.Equal(got, want) {
		t.Errorf("got files %q, want %q", got, want)
	}
	expectExit(t, backup+current+expected+dir+"/current.tar", 0, "from cluster "+info.Cluster)
	expectExit(t, "verify "+dir+"/current.tar", 0, info.Cluster)
	expectExit(t, backup+old+" "+dir+"/old.tar", 0, "may not be the current one")
}

func TestListWarnsOfFutureBackup(t *testing.T) {
	dir := t.TempDir()
	e, _ := backupfile.Dir(dir).Entry(strings.Repeat("a", 32), time.Now().AddDate(1, 0, 0))
	if err := os.WriteFile(e.Path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	expectExit(t, "backup --list --dir "+dir, 0, "dated in the future")
}

// TestBackupTimeNotRecorded checks that a good backup succeeds even if the cluster cannot record its time.
func TestBackupTimeNotRecorded(t *testing.T) {
	archive := httpGet(t, "http://"+startNode(t)+"/v1/backup")
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/backup", func(w http.ResponseWriter, _ *http.Request) { w.Write(archive) })
	server := httptest.NewServer(mux)
	defer server.Close()
	expectExit(t, "backup --dir "+t.TempDir()+" --server "+server.URL, 0, "could not record its time")
}

func TestBackupOfReadOnlyNode(t *testing.T) {
	t.Setenv("QUIPU_READ_ONLY", "true")
	addr := startNode(t)
	run(t, "backup --dir "+t.TempDir(), 0)
	if lastBackupTime(t, addr) == 0 {
		t.Error("the time of the backup was not recorded")
	}
	expectOutput(t, "health", "read-only")
}
