package lease

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// TestTracker checks the changes reported for a sequence of snapshots, some of them stale.
func TestTracker(t *testing.T) {
	var tracker Tracker
	for i, step := range []struct {
		snapshot string // node=incarnation for each lease
		want     string // "+" for an acquired lease, "-" for an ended one
	}{
		{"", ""},
		{"a=1 b=1", "+a=1 +b=1"},
		{"b=1 a=1", ""},
		{"b=1", "-a=1"},
		{"a=1 b=1", "+a=1"}, // reacquired
		{"a=2 b=1", "-a=1 +a=2"},
		{"a=1 b=1", ""}, // stale
		{"b=1", "-a=2"}, // a is down
		{"a=1 b=1", ""}, // stale
		{"a=2", "-b=1 +a=2"},
		{"a=3 b=1", "-a=2 +a=3 +b=1"},
		{"a=2 b=2", "-b=1 +b=2"},
	} {
		var holders []Holder
		for _, h := range strings.Fields(step.snapshot) {
			node, incarnation, _ := strings.Cut(h, "=")
			holders = append(holders, Holder{node, incarnation})
		}
		var changes []string
		tracker.Update(holders, func(c Change) {
			sign := "-"
			if c.Held {
				sign = "+"
			}
			changes = append(changes, fmt.Sprintf("%s%s=%s", sign, c.Node, c.Incarnation))
		})
		if want := strings.Fields(step.want); !slices.Equal(changes, want) {
			t.Errorf("step %d, snapshot %q: got %q, want %q", i, step.snapshot, changes, want)
		}
	}
}

// TestUpdateRecords checks that a lease lost and reacquired between two snapshots is reported as two
// changes, without affecting other leases.
func TestUpdateRecords(t *testing.T) {
	var tracker Tracker
	a, b, next := Holder{"a", "1"}, Holder{"b", "1"}, Holder{"a", "2"}
	for i, step := range []struct {
		records []Record // {holder, revision}
		want    []Change // {holder, held}
	}{
		{[]Record{{a, 5}, {b, 6}}, []Change{{a, true}, {b, true}}},
		{[]Record{{a, 5}, {b, 6}}, nil},
		{[]Record{{a, 7}, {b, 6}}, []Change{{a, false}, {a, true}}},
		{[]Record{{next, 8}, {b, 6}}, []Change{{a, false}, {next, true}}},
		{[]Record{{next, 8}}, []Change{{b, false}}},
		{nil, []Change{{next, false}}},
	} {
		var changes []Change
		tracker.UpdateRecords(step.records, func(c Change) { changes = append(changes, c) })
		if !slices.Equal(changes, step.want) {
			t.Errorf("step %d: got %+v, want %+v", i, changes, step.want)
		}
	}
}
