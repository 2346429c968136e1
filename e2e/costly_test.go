//go:build integration

package e2e

import (
	"fmt"
	"io"
	"regexp"
	"strconv"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/costly"
)

// TestCostlyRequests sends the most expensive form of each command and route, and checks that the
// live heap of every node returns to its baseline. Only the caches may grow.
func TestCostlyRequests(t *testing.T) {
	// The slack is the sum of the bounded memory that reports no size. How much of it is in use depends on timing.
	const (
		recentLogBytes = 8 << 20
		scriptBytes    = 16 << 20
		lookupBytes    = 8 << 20  // of absent items
		batchBytes     = 24 << 20 // the buffers and results of the last batches
		slackBytes     = recentLogBytes + scriptBytes + lookupBytes + batchBytes
	)
	c := startLoopbackCluster(t, sized(1, 3), "--memory-limit", "512MiB", "--flush", "on", "--deadline", "2m")
	target := costly.Node{HTTP: c.nodes[0].httpAddr, RESP: c.nodes[0].respAddr}
	if err := costly.Populate(target); err != nil {
		t.Fatal(err)
	}
	baselines := make(map[*server]int)
	for _, n := range c.nodes {
		baselines[n] = n.heapOutsideCaches()
	}
	for _, request := range costly.Cases() {
		if err := request.Encode()(target); err != nil {
			t.Errorf("%v: %v", request, err)
		}
		for _, n := range c.nodes {
			waitFor(t, fmt.Sprintf("%s to release the memory of %v", n.name, request), func() error {
				if growth := n.heapOutsideCaches() - baselines[n]; growth > slackBytes {
					return fmt.Errorf("the live heap has grown by %d MiB", growth>>20)
				}
				return nil
			})
		}
	}
}

// heapOutsideCaches returns the live heap without the name cache and the changes since the last checkpoint.
func (s *server) heapOutsideCaches() int {
	s.t.Helper()
	metrics, err := s.metrics()
	if err != nil {
		s.t.Fatal(err)
	}
	return s.liveHeap() - int(metrics["quipu_cache_bytes"]+metrics["quipu_dirty_bytes"])
}

var heapAllocLine = regexp.MustCompile(`# HeapAlloc = (\d+)`)

// liveHeap returns the bytes of the heap after a garbage collection.
func (s *server) liveHeap() int {
	s.t.Helper()
	resp, err := s.client.Get("http://" + s.httpAddr + "/debug/pprof/heap?gc=1&debug=1")
	if err != nil {
		s.t.Fatal(err)
	}
	defer resp.Body.Close()
	profile, _ := io.ReadAll(resp.Body)
	match := heapAllocLine.FindSubmatch(profile)
	if match == nil {
		s.t.Fatalf("no heap size in %.200q", profile)
	}
	bytes, _ := strconv.Atoi(string(match[1]))
	return bytes
}
