//go:build linux

package e2e

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/testutil/history"
)

// traffic is clients of all nodes, over both edges. Most operations carry a
// request id, and are sent again, through one node after the other, until their
// outcome is known. Some have none and are sent once: these may stay unknown. All
// are recorded, on names that change as time goes on, so that what is unknown
// burdens the search on few.
type traffic struct {
	history.Recorder
	stop chan struct{}
	wg   sync.WaitGroup

	mu      sync.Mutex
	acked   int64
	at      time.Time     // of the last answer
	silence time.Duration // the longest time without an answer since it was asked for
	marks   map[int64]chan struct{}
	last    string // the last answer that was no success
	// names is how many generations of names there were, used how many operations
	// the present one has got, open how many of them are unknown for ever.
	names, used, open int
}

const (
	// perName and openPerName are after how many operations, and after how many of
	// unknown outcome, other names are used: each such one doubles the search.
	perName     = 600
	openPerName = 3
	// thinkTime keeps clients from using the whole machine.
	thinkTime = 4 * time.Millisecond
)

// startTraffic lets so many clients loose on the nodes.
func (c *cluster) startTraffic(clients int, seed uint64) *traffic {
	tr := &traffic{stop: make(chan struct{}), at: time.Now(), marks: make(map[int64]chan struct{})}
	ids := quipu.NewIDSource(nil)
	for i := range clients {
		u := &user{traffic: tr, id: i, ids: ids, rng: rand.New(rand.NewPCG(seed, uint64(i)))}
		for _, n := range c.nodes {
			caller := n.caller([]string{"http", "resp"}[i%2])
			caller.patience = 6 * time.Second
			u.nodes = append(u.nodes, caller)
		}
		u.home = i / 2 % len(u.nodes)
		tr.wg.Go(u.run)
	}
	return tr
}

// answered notes an answer of success.
func (tr *traffic) answered() {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	now := time.Now()
	tr.silence, tr.at = max(tr.silence, now.Sub(tr.at)), now
	tr.acked++
	if mark := tr.marks[tr.acked]; mark != nil {
		close(mark)
		delete(tr.marks, tr.acked)
	}
}

// generation returns the number of the names to use now.
func (tr *traffic) generation() int {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if tr.used++; tr.used > perName || tr.open >= openPerName {
		tr.names, tr.used, tr.open = tr.names+1, 0, 0
	}
	return tr.names
}

func (tr *traffic) leftOpen() {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.open++
}

func (tr *traffic) refused(said string) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.last = said
}

// goesOn waits for so many answers more.
func (tr *traffic) goesOn(t *testing.T, more int64) {
	t.Helper()
	tr.mu.Lock()
	mark := tr.marks[tr.acked+more]
	if mark == nil {
		mark = make(chan struct{})
		tr.marks[tr.acked+more] = mark
	}
	tr.mu.Unlock()
	select {
	case <-mark:
	case <-time.After(startLimit):
		tr.mu.Lock()
		defer tr.mu.Unlock()
		t.Fatalf("no %d operations more were acknowledged within %v; the last answer but success: %s", more, startLimit, tr.last)
	}
}

// longestSilence returns the longest time without an answer since the last call.
func (tr *traffic) longestSilence() time.Duration {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	longest := max(tr.silence, time.Since(tr.at))
	tr.silence, tr.at = 0, time.Now()
	return longest
}

// end waits until every operation with a request id has its answer.
func (tr *traffic) end() {
	close(tr.stop)
	tr.wg.Wait()
}

// user is one client.
type user struct {
	*traffic
	id    int
	ids   *quipu.IDSource
	rng   *rand.Rand
	nodes []*caller
	home  int // the node to which it turns first
}

func (u *user) run() {
	defer func() {
		for _, c := range u.nodes {
			c.close()
		}
	}()
	think := time.NewTicker(thinkTime)
	defer think.Stop()
	for {
		select {
		case <-u.stop:
			return
		case <-think.C:
		}
		op, once := u.choose()
		call := u.Invoke(u.id, op)
		if res, known := u.do(op, once); known {
			call.Return(res)
		} else {
			u.leftOpen()
		}
	}
}

// choose returns the next operation, and whether it is sent only once.
func (u *user) choose() (op quipu.Op, once bool) {
	n := u.generation()
	name, set := fmt.Sprint("c", n), fmt.Sprint("s", n)
	switch p := u.rng.IntN(20); {
	case p < 5:
		return get(name), true
	case p == 5:
		return count(set), true
	case p == 6 && u.nodes[0].edge == "http":
		return quipu.Op{Kind: quipu.KindAddItem, Tenant: quipu.DefaultTenant, Name: set, Item: fmt.Sprint("i", u.rng.IntN(50))}, false
	default:
		return add(name, int64(1+u.rng.IntN(3))), p < 9
	}
}

// do sends the operation until its outcome is known, or once.
func (u *user) do(op quipu.Op, once bool) (res quipu.Result, known bool) {
	id := ""
	if !once {
		id = u.ids.Next().String()
	}
	for node := u.home; ; node++ {
		c := u.nodes[node%len(u.nodes)]
		res, err := c.call(op, id)
		switch {
		case err == nil && res.Code == quipu.CodeOK:
			u.answered()
			return res, true
		case errors.Is(err, errNotSent):
			res.Code = quipu.CodeNotReady
		case err != nil:
			u.refused(err.Error())
		default:
			u.refused(c.said)
		}
		switch {
		case op.Kind.Reads():
			return quipu.Result{Code: quipu.CodeNotReady}, true // nothing was read, nothing changed
		case once:
			return res, res.Code != quipu.CodeUnknown
		}
		if errors.Is(err, errNotSent) {
			time.Sleep(thinkTime)
		}
	}
}
