package cli

import (
	"bufio"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// serveIn runs a node in the working directory dir until it prints a line that contains want.
func serveIn(t *testing.T, dir, flags, want string, env ...string) {
	t.Helper()
	cmd := quipuCommand(t, serveArgs+" "+flags)
	cmd.Dir, cmd.Env = dir, append(cmd.Env, env...)
	pipe, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer cmd.Process.Kill()
	var out strings.Builder
	for lines := bufio.NewScanner(pipe); lines.Scan(); {
		out.WriteString(lines.Text() + "\n")
		if strings.Contains(lines.Text(), want) {
			return
		}
	}
	t.Fatalf("serve %s: got %q, want it to contain %q", flags, out.String(), want)
}

const (
	nodeStarted = "counters in"
	dataNotSet  = "holds no cluster: set --data"
)

func TestNoNewClusterInDefaultDirectory(t *testing.T) {
	expectExit(t, serveArgs, exitPermanent, dataNotSet)

	dir := t.TempDir()
	join := "--peer 127.0.0.1:0 --join " + freeAddr(t)
	for _, flags := range []string{"", "--peer 127.0.0.1:0", join + " --bootstrap"} {
		serveIn(t, dir, flags, dataNotSet)
	}
	if files, err := os.ReadDir(dir); err != nil || len(files) > 0 {
		t.Errorf("got the files %v and error %v, want an empty directory", files, err)
	}

	// A node may join without --data. What it leaves behind before it has joined is not a cluster.
	serveIn(t, dir, join, "peer unreachable")
	if _, err := os.Stat(filepath.Join(dir, "data", "NODE")); err != nil {
		t.Error(err)
	}
	serveIn(t, dir, "", dataNotSet)
}

func TestUnexpandedDataDirectory(t *testing.T) {
	for _, path := range []string{"~/quipu", "${STATE}/quipu"} {
		dir := t.TempDir()
		serveIn(t, dir, "", "which only a shell expands", "QUIPU_DATA="+path)
		if files, err := os.ReadDir(dir); err != nil || len(files) > 0 {
			t.Errorf("%s: got the files %v and error %v, want an empty directory", path, files, err)
		}
	}
}

// TestNamedDataDirectory names the default directory in each possible way, and then opens it without naming it.
func TestNamedDataDirectory(t *testing.T) {
	config := filepath.Join(t.TempDir(), "quipu.yaml")
	writeConfig(t, config, "data: ./data")
	for flags, env := range map[string][]string{
		"--data ./data": nil, "--config " + config: nil, "": {"QUIPU_DATA=./data"},
	} {
		dir := t.TempDir()
		serveIn(t, dir, flags, nodeStarted, env...)
		serveIn(t, dir, "", nodeStarted)
	}
}

func TestNoNewClusterBesideBackup(t *testing.T) {
	const refusal = "is a backup, which a new cluster would ignore: load it with quipu restore"
	startNode(t)
	expectOutput(t, "add hits 5", "5")
	dir := t.TempDir()
	backup := filepath.Join(dir, "copy")
	run(t, "backup "+backup, 0)

	expectExit(t, serveArgs+" --data "+dir, exitPermanent, refusal)
	expectExit(t, "up --lb none --data "+dir, exitFailure, refusal)
	join := "--data " + dir + " --peer 127.0.0.1:0 --join " + freeAddr(t)
	serveIn(t, dir, join+" --bootstrap", refusal)

	// The remedy works, and the backup may then stay.
	run(t, "restore "+backup+" --node n1 --data "+dir, 0)
	serveIn(t, dir, "--data "+dir, nodeStarted)

	dir = t.TempDir()
	writeConfig(t, filepath.Join(dir, "quipu-20300131T020000Z-"+strings.Repeat("0", 32)+".tar.gz"), "compressed")
	serveIn(t, dir, "--data .", refusal)
	serveIn(t, dir, "--data . --peer 127.0.0.1:0 --join "+freeAddr(t), "peer unreachable")

	dir = t.TempDir()
	writeConfig(t, filepath.Join(dir, "certificates.tar"), "not a backup")
	serveIn(t, dir, "--data .", nodeStarted)
}
