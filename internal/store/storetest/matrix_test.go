package storetest

import (
	"slices"
	"testing"
)

// TestMatrixRows checks that the support matrix has exactly one row for each operation kind and each
// feature.
func TestMatrixRows(t *testing.T) {
	rows := readMatrix(t)
	want := slices.Clone(features)
	for _, k := range kinds() {
		want = append(want, k.String())
	}
	for _, row := range want {
		if rows[row] == nil {
			t.Errorf("docs/reference/guarantees.md has no row %q", row)
		}
	}
	for row := range rows {
		if !slices.Contains(want, row) {
			t.Errorf("docs/reference/guarantees.md has a row %q that is neither a kind of operation nor a feature", row)
		}
	}
}
