package cassandrastore

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// TestBatches: each cell is sent once, and no request is larger than Cassandra likes.
func TestBatches(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var writes []table.Write
		for i := range rapid.IntRange(0, 40).Draw(t, "writes") {
			w := table.Write{Key: table.Key{Family: 'x', ID: fmt.Sprint(i)}}
			for j := range rapid.IntRange(0, 30).Draw(t, "cells") {
				size := rapid.SampledFrom([]int{0, 20, 1000, table.MaxCell - 10}).Draw(t, "size")
				w.Cells = append(w.Cells, table.Cell{Name: fmt.Sprint(j), Value: []byte(strings.Repeat("v", size))})
			}
			writes = append(writes, w)
		}
		sent := make(map[plainCell]bool)
		for _, b := range batches(writes) {
			partitions, bytes := make(map[int]bool), 0
			for _, c := range b.cells {
				if sent[c] {
					t.Fatalf("cell %v is sent twice", c)
				}
				sent[c] = true
				partitions[c.write] = true
				bytes += len(writes[c.write].Cells[c.cell].Value)
			}
			if len(partitions) != b.partitions || b.partitions == 0 || b.partitions > batchPartitions {
				t.Fatalf("%d partitions, taken for %d", len(partitions), b.partitions)
			}
			if b.partitions > 1 && bytes > batchBytes || bytes > partitionBytes {
				t.Fatalf("%d bytes to %d partitions", bytes, b.partitions)
			}
		}
		for i, w := range writes {
			for j := range w.Cells {
				if !sent[plainCell{i, j}] {
					t.Fatalf("cell %d of write %d is not sent", j, i)
				}
			}
		}
	})
}

// TestPartlyWritten: a write whose cells went by two requests is refused only if both were.
func TestPartlyWritten(t *testing.T) {
	refused, unknown := errors.New("refused"), fmt.Errorf("%w: lost", table.ErrUnknown)
	all := []batch{{cells: []plainCell{{0, 0}, {1, 0}}}, {cells: []plainCell{{1, 1}, {2, 0}}}}
	for _, c := range []struct {
		first, second error
		want          [3]error
	}{
		{nil, refused, [3]error{nil, table.ErrUnknown, refused}},
		{refused, nil, [3]error{refused, table.ErrUnknown, nil}},
		{refused, refused, [3]error{refused, refused, refused}},
		{unknown, refused, [3]error{table.ErrUnknown, table.ErrUnknown, refused}},
		{refused, unknown, [3]error{refused, table.ErrUnknown, table.ErrUnknown}},
	} {
		errs := outcomes(3, all, []error{c.first, c.second})
		for i, want := range c.want {
			got := errs[i]
			if want == nil && got != nil || !errors.Is(got, want) || want == refused && errors.Is(got, table.ErrUnknown) {
				t.Errorf("%v, %v: write %d: %v, want %v", c.first, c.second, i, got, want)
			}
		}
	}
	if errs := outcomes(3, all, []error{nil, nil}); errs != nil {
		t.Errorf("all went well: %v", errs)
	}
}
