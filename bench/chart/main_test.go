package main

import (
	"os"
	"testing"
)

// TestChartIsCurrent checks that the chart in the docs matches the recorded results.
func TestChartIsCurrent(t *testing.T) {
	results, err := os.Open("../results/resp.jsonl")
	if err != nil {
		t.Fatal(err)
	}
	defer results.Close()
	panels, err := readPanels(results)
	if err != nil {
		t.Fatal(err)
	}
	chart, err := os.ReadFile("../../docs/benchmarks.svg")
	if err != nil {
		t.Fatal(err)
	}
	if string(chart) != render(panels) {
		t.Error("the chart is out of date: run go run ./bench/chart <bench/results/resp.jsonl >docs/benchmarks.svg")
	}
}
