package e2e

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/history"
)

// workload runs HTTP and RESP clients against all nodes of a cluster, and records their history for
// a linearizability check. Most writes carry a request ID and are retried on successive nodes until
// they succeed. The other writes are sent once, so their outcome may remain unknown. Every
// other RESP client adds with a script.
//
// Each unknown outcome doubles the checker's search space for its counter. To bound the search, the
// clients regularly move on to a new generation, which has its own counter and item set.
type workload struct {
	history.Recorder
	t    *testing.T
	done chan struct{} // closed by stop
	wg   sync.WaitGroup

	mu            sync.Mutex // guards the fields below
	acked         int64
	lastAck       time.Time
	longestOutage time.Duration // longest time between acknowledgments since takeLongestOutage
	lastError     string
	generation    int
	ops           int // operations in the current generation
	unknownOps    int // operations in the current generation whose outcome remains unknown
}

const (
	maxOpsPerGeneration        = 600
	maxUnknownOpsPerGeneration = 3
	// thinkTime paces each client, to leave CPU time for the nodes.
	thinkTime = 4 * time.Millisecond
)

// startWorkload starts the given number of clients. They run until stop is called or the test ends.
func (c *cluster) startWorkload(clients int, seed uint64) *workload {
	w := &workload{t: c.t, done: make(chan struct{}), lastAck: time.Now()}
	ids := store.NewIDSource(nil)
	for i := range clients {
		wc := &workloadClient{workload: w, id: i, ids: ids, rng: rand.New(rand.NewPCG(seed, uint64(i)))}
		for _, n := range c.nodes {
			client := n.newRawClient([]string{"http", "resp"}[i%2])
			client.timeout, client.scripted = 6*time.Second, i%4 == 1
			wc.nodes = append(wc.nodes, client)
		}
		wc.firstNode = i / 2 % len(wc.nodes) // each node gets an HTTP client and a RESP client in turn
		w.wg.Go(wc.run)
	}
	return w
}

func (w *workload) recordAck() {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	w.longestOutage = max(w.longestOutage, now.Sub(w.lastAck))
	w.lastAck = now
	w.acked++
}

func (w *workload) recordUnknown() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unknownOps++
}

func (w *workload) recordError(text string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lastError = text
}

// assignGeneration counts a new operation and returns the generation it belongs to.
func (w *workload) assignGeneration() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ops++
	if w.ops > maxOpsPerGeneration || w.unknownOps >= maxUnknownOpsPerGeneration {
		w.generation++
		w.ops, w.unknownOps = 0, 0
	}
	return w.generation
}

// waitForAcks waits until n more operations have been acknowledged.
func (w *workload) waitForAcks(n int64) {
	w.t.Helper()
	w.mu.Lock()
	target := w.acked + n
	w.mu.Unlock()
	waitFor(w.t, fmt.Sprint(n, " more acknowledgments"), func() error {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.acked < target {
			return fmt.Errorf("%d are missing; last error: %s", target-w.acked, w.lastError)
		}
		return nil
	})
}

// stop stops the clients. It waits until every write with a request ID has been acknowledged.
func (w *workload) stop() {
	close(w.done)
	w.wg.Wait()
}

// workloadClient is one sequential client of a workload.
type workloadClient struct {
	*workload
	id        int
	ids       *store.IDSource
	rng       *rand.Rand
	nodes     []*rawClient // one connection per node
	firstNode int          // index of the node to try first
}

func (wc *workloadClient) run() {
	defer func() {
		for _, c := range wc.nodes {
			c.close()
		}
	}()
	ticker := time.NewTicker(thinkTime)
	defer ticker.Stop()
	for {
		select {
		case <-wc.done:
			return
		case <-wc.t.Context().Done():
			return
		case <-ticker.C:
		}
		op, sendOnce := wc.nextOp()
		call := wc.Invoke(wc.id, op)
		if res, known := wc.do(op, sendOnce); known {
			call.Return(res)
		} else {
			wc.recordUnknown()
		}
	}
}

// nextOp returns a random operation, and whether to send it only once, without a request ID.
func (wc *workloadClient) nextOp() (op store.Op, sendOnce bool) {
	n := wc.assignGeneration()
	name, set := fmt.Sprint("c", n), fmt.Sprint("s", n)
	// Out of 20 operations, 5 read the counter, 1 counts the items, and 1 adds an item if the protocol
	// is HTTP. The rest add to the counter, 2 or 3 of them without a request ID.
	switch p := wc.rng.IntN(20); {
	case p < 5:
		return getOp(name), true
	case p == 5:
		return countOp(set), true
	case p == 6 && wc.nodes[0].protocol == "http":
		return store.Op{
			Kind: store.OpAddItem, Tenant: quipu.DefaultTenant, Name: set, Member: fmt.Sprint("i", wc.rng.IntN(50)),
		}, false
	default:
		sendOnce = p < 9
		return addOp(name, int64(1+wc.rng.IntN(3))), sendOnce
	}
}

// do sends op, and retries it until it succeeds unless sendOnce is set. It reports whether the outcome
// is known.
func (wc *workloadClient) do(op store.Op, sendOnce bool) (res store.Result, known bool) {
	id := ""
	if !sendOnce {
		id = wc.ids.Next().String()
	}
	for node := wc.firstNode; ; node++ {
		c := wc.nodes[node%len(wc.nodes)]
		res, err := c.call(op, id)
		switch {
		case err == nil && res.Code == quipu.CodeOK:
			wc.recordAck()
			return res, true
		case errors.Is(err, errNotSent):
			res.Code = quipu.CodeNotReady // not applied
		case err != nil:
			wc.recordError(err.Error())
		default:
			wc.recordError(c.lastError)
		}

		// The attempt failed. Only writes with a request ID are retried.
		switch {
		case op.Kind.IsRead():
			return store.Result{Code: quipu.CodeNotReady}, true // a failed read has no effect
		case sendOnce:
			return res, res.Code != quipu.CodeUnknown
		case wc.t.Context().Err() != nil:
			return res, false
		}
		if res.Code == quipu.CodeNotReady {
			time.Sleep(thinkTime)
		}
	}
}

// verify calls verifyHistory. It then stops the nodes and runs quipu verify on their data directories.
func (c *cluster) verify(w *workload) {
	c.t.Helper()
	c.verifyHistory(w)
	for _, n := range c.running() {
		n.stop()
		var out outputBuffer
		cmd := exec.Command(cmp.Or(n.binary, binary), "verify", n.dir)
		cmd.Stdout, cmd.Stderr = &out, &out
		if err := n.startCmd(cmd); err != nil {
			c.t.Fatal(err)
		}
		if err := cmd.Wait(); err != nil {
			c.t.Errorf("verify %s: %v\n%s", n.name, err, out.String())
		}
	}
}

// verifyHistory stops the workload and checks the final values and the history.
func (c *cluster) verifyHistory(w *workload) {
	c.t.Helper()
	w.waitForAcks(1)
	w.stop()

	var totalAcked, totalCounted, totalSent int64
	for generation := range w.generation + 1 {
		name := fmt.Sprint("c", generation)
		value := c.readFromAllNodes(w, getOp(name))
		c.readFromAllNodes(w, countOp(fmt.Sprint("s", generation))) // checked as part of the history
		if err := w.CheckSum(name, value); err != nil {
			c.t.Error(err)
		}
		acked, sent := w.SumBounds(name)
		totalAcked += acked
		totalCounted += value
		totalSent += sent
	}
	c.t.Logf("sum of deltas: %d acknowledged, %d counted, %d sent", totalAcked, totalCounted, totalSent)
	applied, notApplied, unknown := w.Counts()
	c.t.Logf("operations: %d applied, %d not applied, %d unknown", applied, notApplied, unknown)
	if err := w.Check(time.Minute); err != nil {
		c.t.Error(err)
	}
}

// readFromAllNodes sends a read to every running node, records the results in the workload's
// history, and returns the last value.
func (c *cluster) readFromAllNodes(w *workload, op store.Op) (value int64) {
	c.t.Helper()
	const firstClientID = 1000 // above the IDs of the workload's clients
	for i, n := range c.running() {
		client := n.newRawClient([]string{"http", "resp"}[i%2])
		call := w.Invoke(firstClientID+i, op)
		res, err := client.call(op, "")
		client.close()
		if err != nil || res.Code != quipu.CodeOK {
			c.t.Errorf("read %s on %s: got %v, %v, want success: %s", op.Name, n.name, res.Code, err, client.lastError)
			continue
		}
		call.Return(res)
		value = res.Value.Floor()
	}
	return value
}
