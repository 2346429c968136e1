package e2e

import (
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	quipuclient "github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
)

// TestMigrate checks that quipu migrate copies counters, item sets and request IDs from the Raft store
// to a table store and back, and that it resumes after being killed or interrupted.
func TestMigrate(t *testing.T) {
	t.Parallel()
	onOneTableStore(t, func(t *testing.T, db database) { testMigrateRoundTrip(t, db.startCluster(t, 1, 4).nodes[0]) })
}

func testMigrateRoundTrip(t *testing.T, tableNode *server) {
	origin, destination := newServer(t), newServer(t)
	origin.start()
	destination.start()

	names, setItems := sized(300, 3000), sized(100, 1500)
	source, target := newClient(t, origin), newClient(t, tableNode)
	var ops []quipuclient.Op
	for i := range names - 2 { // two marker counters are added below
		ops = append(ops, quipuclient.Op{Kind: quipuclient.KindSet, Name: fmt.Sprint("counter/", i), Value: quipu.Int(int64(i * i))})
	}
	for i := range setItems {
		ops = append(ops, quipuclient.Op{Kind: quipuclient.KindAddItem, Name: "set", Member: fmt.Sprint(i)})
	}
	if _, err := source.Batch(t.Context(), ops); err != nil {
		t.Fatal(err)
	}
	// This request is retried after each migration, and must return its original result.
	// The counter starts at 2*2, so that result is 9.
	request := quipuclient.Op{Kind: quipuclient.KindAdd, Name: "counter/2", Value: quipu.Int(5), ID: source.NewID()}
	checkRequest := func(c *quipuclient.Client, replayed bool) {
		t.Helper()
		if got, err := c.Do(t.Context(), request); err != nil || got.Value != quipu.Int(9) || got.Replayed != replayed {
			t.Errorf("got %+v, %v, want value 9 and Replayed %v", got, err, replayed)
		}
	}
	const firstAttempt, replay = false, true
	checkRequest(source, firstAttempt)

	migrate := func(from, to *server, flags ...string) *exec.Cmd {
		args := []string{"migrate", "--from", "http://" + from.httpAddr, "--to", "http://" + to.httpAddr}
		return exec.Command(binary, append(args, flags...)...)
	}
	checkOutput := func(cmd *exec.Cmd, code int, want string) {
		t.Helper()
		out, _ := cmd.CombinedOutput()
		if got := cmd.ProcessState.ExitCode(); got != code || !strings.Contains(string(out), want) {
			t.Fatalf("%v: got exit code %d, want %d and %q:\n%s", cmd.Args[1:], got, code, want, out)
		}
	}

	// Kill the migration after its first counter, then interrupt it after its last counter. Each run
	// gets a new marker counter, whose arrival in the target shows how far that run has progressed.
	for _, tc := range []struct {
		signal syscall.Signal
		marker string
		code   int
	}{{syscall.SIGKILL, "a-first", exitBySignal}, {syscall.SIGINT, "last", exitFailure}} {
		if _, err := source.Add(t.Context(), tc.marker, 1); err != nil {
			t.Fatal(err)
		}
		// The long settle time keeps the migration running until it is signaled.
		cmd := migrate(origin, tableNode, "--settle-time", "1h")
		var out outputBuffer
		cmd.Stdout, cmd.Stderr = &out, &out
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		waitFor(t, "the marker to be copied", func() error {
			value, err := target.Get(t.Context(), tc.marker)
			if err != nil {
				t.Fatal(err)
			}
			if value == 0 {
				return fmt.Errorf("output so far: %s", out.String())
			}
			return nil
		})
		cmd.Process.Signal(tc.signal)
		cmd.Wait()
		if got := cmd.ProcessState.ExitCode(); got != tc.code {
			t.Fatalf("%v: got exit code %d, want %d:\n%s", tc.signal, got, tc.code, out.String())
		}
		if tc.signal == syscall.SIGINT {
			checkContains(t, out.String(), "interrupted; run the same command to resume")
		}
	}
	checkOutput(migrate(origin, tableNode, "--settle-time", "0s"), 0,
		fmt.Sprintf("source and target match: 1 tenants, %d counters, 1 sets with %d items", names, setItems))

	checkRequest(target, replay)

	// A later write to the source is reported as a difference, and --mirror copies it.
	if _, err := source.Add(t.Context(), "counter/1", 1); err != nil {
		t.Fatal(err)
	}
	checkOutput(migrate(origin, tableNode, "--settle-time", "0s"), exitFailure,
		"default/counter/1: 2 in the source, 1 in the target")
	checkOutput(migrate(origin, tableNode, "--settle-time", "0s", "--mirror"), 0, "; 1 written")

	// Migrate back to a new node with the embedded store.
	checkOutput(migrate(tableNode, destination, "--settle-time", "0s", "--json"), 0,
		fmt.Sprintf(`"counters":%d,"sets":1,"items":%d,"hashes":0,"fields":0,"written":%d`, names, setItems, names+setItems))
	checkRequest(newClient(t, destination), replay)
	want, _ := origin.run("list")
	if got, _ := destination.run("list"); got != want || strings.Count(want, "\n") != names-1 {
		t.Errorf("quipu list differs after the round trip: got %d bytes, want %d", len(got), len(want))
	}
}

func newClient(t *testing.T, s *server) *quipuclient.Client {
	c, err := quipuclient.New(quipuclient.Config{Servers: []string{"http://" + s.httpAddr}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.CloseIdle)
	return c
}
