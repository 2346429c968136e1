//go:build integration

package upgrade

import (
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
)

// equalRetentions overrides the defaults that differ between releases.
var equalRetentions = []string{"--daily-retention", "800d"}

// A handover sends the retriable steps to one build, and again to another build that has its data.
type handover struct {
	t     *testing.T
	steps []step
	// answers holds the first answer to each step.
	answers []answer
}

// An answer is the result of a step. If ok is false, nothing was applied, and a retry might succeed.
type answer struct {
	ok   bool
	text string
}

func testHandovers(t *testing.T, b builds, seed uint64) {
	var steps []step
	// No point may be dated in the future, or its retry in a later minute would update its service's last point.
	for _, s := range generate(seed, time.Now().Add(-time.Minute).UTC().Truncate(time.Second)) {
		steps = append(steps, s.retriable...)
	}
	stores := map[string]func(*testing.T) *e2e.Server{
		"embedded": e2e.NewServer,
		"bigtable": onTable(b.previous, e2e.NewBigtable, 3), "postgres": onTable(b.previous, e2e.NewPostgres, 7),
	}
	if e2e.LongTier {
		stores["cassandra"] = onTable(b.previous, e2e.NewCassandra, 5)
	}
	for name, newNode := range stores {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := &handover{t: t, steps: steps}
			ofCurrent := h.run(newNode(t), b.previous, b.current, b.previous)
			if name == "embedded" {
				h.move(ofCurrent, b)
			}
			ofPrevious := h.run(newNode(t), b.previous, b.previous, b.current)
			compareSnapshots(t, "the current build's data differs from the previous build's",
				readSnapshot(t, ofCurrent).withoutClock(), readSnapshot(t, ofPrevious).withoutClock())
		})
	}
}

// onTable returns a function that returns the only node of a new table store. The number of shards should not be a
// power of two, so that every bit of a tenant's hash matters.
func onTable(creator build, newDatabase func(*testing.T) e2e.Database, shards int) func(*testing.T) *e2e.Server {
	return func(t *testing.T) *e2e.Server {
		db := newDatabase(t)
		db.Binary = creator.binary
		db.Init(t, "--shards", fmt.Sprint(shards))
		return db.NewNode(t, "n")
	}
}

// run has creator create the cluster, so that it has that build's ledger version. writer then executes the steps and
// is killed, and reader retries them. run returns reader's backup of what writer has stored.
func (h *handover) run(n *e2e.Server, creator, writer, reader build) (backup string) {
	logOnFailure(n)
	h.start(n, creator)
	h.answers = nil
	// Half of the data is in sstables, and the other half only in the log.
	for half := range slices.Chunk(h.steps, (len(h.steps)+1)/2) {
		n.Stop()
		h.start(n, writer)
		c := newClient(h.t, writer, n)
		for _, s := range half {
			h.answers = append(h.answers, h.send(c, s))
		}
	}
	n.Kill()
	return h.retry(n, reader)
}

// move has this build restore the release's backup into a table store, where the release must find everything.
func (h *handover) move(backup string, b builds) {
	db := e2e.NewBigtable(h.t)
	db.Init(h.t, "--shards", "6")
	if out, err := db.Restore(backup); err != nil {
		h.t.Fatalf("restore: %v\n%s", err, out)
	}
	n := db.NewNode(h.t, "n")
	logOnFailure(n)
	h.retry(n, b.previous)
}

func (h *handover) start(n *e2e.Server, b build) {
	n.Binary, n.Client.Timeout = b.binary, e2e.WaitTimeout
	n.Start(append([]string{"--deadline", "2m"}, equalRetentions...)...)
}

// retry starts a build, raises the data to that build's ledger version, and repeats the steps that have succeeded. It
// returns a backup from before all that.
func (h *handover) retry(n *e2e.Server, b build) (backup string) {
	h.start(n, b)
	defer n.Kill()
	before, after := filepath.Join(h.t.TempDir(), "before.tar"), filepath.Join(h.t.TempDir(), "after.tar")
	run(h.t, b.quipu("backup", before, "--server", n.HTTPAddr))
	run(h.t, b.quipu("upgrade", "finish", "--yes", "--server", n.HTTPAddr))
	c := newClient(h.t, b, n)
	for i, s := range h.steps {
		if first := h.answers[i]; first.ok {
			if second := h.send(c, s); !isReplay(s, first, second) {
				h.t.Fatalf("the %s build does not recognize a retry:\n%.600s\nfirst: %.600s\nsecond: %.600s",
					b.name, s.transcript(), first.text, second.text)
			}
		}
	}
	run(h.t, b.quipu("backup", after, "--server", n.HTTPAddr))
	compareSnapshots(h.t, "retries with the "+b.name+" build have changed the data",
		readSnapshot(h.t, after).withoutNewFields(), readSnapshot(h.t, before).withoutNewFields())
	return before
}

// isReplay reports whether second is a possible answer to a retry. A retry that is taken for another request with the
// same ID changes no data, so only its answer shows the fault.
func isReplay(s step, first, second answer) bool {
	if s.verb == "redis" {
		return second == first
	}
	if strings.Contains(second.text, "id-reused") || strings.Contains(second.text, `"status":"conflict"`) {
		return false
	}
	return second.ok || s.method == http.MethodPut && strings.Contains(second.text, "reservation-closed")
}

// send executes a step. It repeats it after a temporary failure.
func (h *handover) send(c *client, s step) (a answer) {
	e2e.WaitFor(h.t, "an answer", func() (err error) {
		switch s.verb {
		case "http":
			header := make(http.Header)
			for name, value := range s.header {
				header.Set(name, value)
			}
			var r response
			r, err = c.http(0, s.method, s.path, header, s.text)
			a = answer{ok: r.status == http.StatusOK, text: f("%d %s", r.status, r.body)}
			if r.status == http.StatusBadRequest || strings.HasSuffix(s.path, "/events") && !a.ok {
				h.t.Fatalf("a generated request was rejected:\n%.600s\n%.600s", s.transcript(), a.text)
			}
		case "redis":
			a.text, err = c.command(0, e2e.MapSlice(s.commands[0], func(arg string) any { return arg })...)
			a.ok = !strings.HasPrefix(a.text, "ERR") && !strings.HasPrefix(a.text, "WRONGTYPE")
		case "import":
			path := filepath.Join(h.t.TempDir(), "access.log")
			writeFile(h.t, path, s.text+"\n")
			a = answer{ok: true, text: run(h.t, c.importer.quipu("import", path, "--allow-unparsed", "--tenant", "logs",
				"--server", c.nodes[0].HTTPAddr, "--timeout", "2m"))}
		}
		return err
	})
	return a
}
