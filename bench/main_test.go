package main

import (
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// TestDocument checks that the document has every table, and that the tables match the recorded results.
func TestDocument(t *testing.T) {
	t.Chdir(repo.Path(t, "."))
	doc, err := os.ReadFile(docPath)
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, match := range tablePattern.FindAllStringSubmatch(string(doc), -1) {
		names = append(names, match[1])
	}
	if got, want := slices.Sorted(slices.Values(names)), slices.Sorted(maps.Keys(tables)); !slices.Equal(got, want) {
		t.Errorf("%s has the tables %q, want %q", docPath, got, want)
	}
	if generated, err := generateTables(string(doc)); err != nil {
		t.Error(err)
	} else if generated != string(doc) {
		t.Errorf("%s is out of date: run go run ./bench -tables", docPath)
	}
}

// TestSelectors checks that each row and column refers to a case, so that a renamed case does not waste a long run.
func TestSelectors(t *testing.T) {
	for _, s := range scenarios {
		var b h.Build
		s.Define(&b)
		table, ok := tables[s.Name]
		if !ok {
			t.Errorf("%s has no table", s.Name)
		}
		for _, entry := range slices.Concat(table.rows, table.columns) {
			_, selector, _ := strings.Cut(entry, " |")
			keys := slices.DeleteFunc(strings.Fields(selector), func(word string) bool { return !strings.Contains(word, "=") })
			if !slices.ContainsFunc(b.Cases, func(c *h.Case) bool { return hasKeys(c.Name, keys) }) {
				t.Errorf("%s: %q matches no case", s.Name, entry)
			}
		}
	}
}

func TestRender(t *testing.T) {
	const results = `note: A remark.
BenchmarkX/load=1/server=a 1 1000 ops/s 7 max-ms
BenchmarkX/load=1/server=a 1 3469 ops/s 9.5 max-ms
BenchmarkX/load=1/server=b 1 0.12345 ops/s
BenchmarkX/load=16/server=a 1 5 ops/s 99 max-ms
`
	x := table{"Server", []string{"Rate | load=1", "Slowest | load=1 max-ms max"}, []string{"A | server=a", "B | server=b"}}
	const want = "| Server | Rate | Slowest |\n|---|--:|--:|\n| A | 2,230 | 9.5 |\n| B | 0.123 | |\n\nA remark.\n"
	if got, err := x.render(results); got != want || err != nil {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
	x.rows = append(x.rows, "C | server=c")
	if _, err := x.render(results); err == nil {
		t.Error("got no error for a row without results")
	}
}
