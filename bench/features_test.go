package main

import (
	"fmt"
	"strings"
	"testing"
)

func TestFeaturesBlock(t *testing.T) {
	peer := func(*site) func() tally { return nil }
	list := []feature{{
		name: "f", size: 1000, server: embeddedNode, peer: redisPeer,
		jobs: []job{
			{name: "a", via: "http", label: "A", peer: peer},
			{name: "a", via: "cli", label: "A", peer: peer},
			{name: "b", via: "go", label: "B"},
		},
	}}
	costs := func(keys string, usual, large float64) string {
		const line = "BenchmarkFeatures/feature=f/%s/size=%dx 1 %v total-us/op\n"
		return fmt.Sprintf(line, keys, 1, usual) + fmt.Sprintf(line, keys, 10, large)
	}
	withoutOnePeer := "commit: 0123456789\ncpus: 2\nseed: 7\n" +
		costs("job=a/via=http/server=quipu", 4, 2) + costs("job=a/via=http/server=redis", 2, 2) +
		costs("job=b/via=go/server=quipu", 1, 3) + costs("job=a/via=cli/server=quipu", 6, 12)

	const want = "These results were recorded at commit `01234567`, with the seed 7, on 2 cores.\n" + `
| Job | Interface | Usual size | CPU per unit, µs | At 10× | Growth | Peer | Ratio | At 10× |
|---|---|--:|--:|--:|--:|---|--:|--:|
| A | HTTP | 1,000 | 4 | 2 | 0.5 | Redis | 2 | 1 |
| A | CLI | 1,000 | 6 | 12 | 2 | Redis | 3 | 8 |
| B | Go | 1,000 | 1 | 3 | 3 | | | |

- **At worst, Quipu needs 8 times the CPU time of its peer**, Redis:
  A (CLI).
- Jobs that cost over five times as much as their peer, at either size: 1 of 2.
- The largest growth is 3: B (Go).
`
	got, err := featuresBlock(list, withoutOnePeer+costs("job=a/via=cli/server=redis", 2, 1.5))
	if got != want || err != nil {
		t.Errorf("got the error %v and:\n%s\nwant:\n%s", err, got, want)
	}
	if _, err := featuresBlock(list, withoutOnePeer); err == nil || !strings.Contains(err.Error(), "job=a/via=cli") {
		t.Errorf("got the error %v, want one that names the job without its peer's results", err)
	}
}

// TestFeatureKeys checks that no two rows would show the same results, and that each row has its labels.
func TestFeatureKeys(t *testing.T) {
	seen := make(map[string]bool)
	for _, f := range featureList {
		for _, j := range f.jobs {
			keys := f.jobKeys(j)
			if seen[keys] {
				t.Errorf("%s is defined twice", keys)
			}
			seen[keys] = true
			if featureLabels[j.via] == "" || j.peer != nil && featureLabels[string(f.peer)] == "" {
				t.Errorf("%s has no label for its interface or its peer", keys)
			}
		}
	}
}
