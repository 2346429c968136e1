package storetest

import (
	"os"
	"strings"
	"testing"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// supportMatrix records whether a store supports a feature, indexed by row (operation kind or feature)
// and then by column (store).
type supportMatrix map[string]map[string]bool

// features are the rows of the matrix that are not operation kinds.
var features = []string{
	"request ID", "opaque key", "precondition", "bounds", "expiry", "items with options",
	"single-name group", "atomic single-name group", "conditional group", "multi-name group", "list", "size",
}

// readMatrix parses the support matrix from docs/reference/guarantees.md.
func readMatrix(t *testing.T) supportMatrix {
	t.Helper()
	doc, err := os.ReadFile(repo.Path(t, "docs/reference/guarantees.md"))
	if err != nil {
		t.Fatal(err)
	}
	const heading = "## What each store supports\n"
	_, section, ok := strings.Cut(string(doc), heading)
	if !ok {
		t.Fatalf("docs/reference/guarantees.md has no heading %q", heading)
	}
	section, _, _ = strings.Cut(section, "\n## ")
	var header []string
	rows := make(supportMatrix)
	for line := range strings.Lines(section) {
		line = strings.TrimSpace(line)
		if !strings.HasPrefix(line, "|") {
			continue
		}
		cells := strings.Split(strings.Trim(line, "|"), "|")
		for i := range cells {
			cells[i] = strings.TrimSpace(cells[i])
		}
		switch {
		case header == nil:
			header = cells
			continue
		case strings.HasPrefix(cells[0], "--"):
			continue
		case len(cells) != len(header):
			t.Fatalf("row %q: got %d cells, want %d", line, len(cells), len(header))
		}
		supported := make(map[string]bool)
		for i, cell := range cells[1:] {
			if cell != "yes" && cell != "no" {
				t.Fatalf("row %q: got cell %q, want yes or no", line, cell)
			}
			supported[header[i+1]] = cell == "yes"
		}
		rows[cells[0]] = supported
	}
	return rows
}

// column returns one store's entries, indexed by row.
func (r supportMatrix) column(t *testing.T, name string) map[string]bool {
	t.Helper()
	supported := make(map[string]bool)
	for row, cells := range r {
		yes, ok := cells[name]
		if !ok {
			t.Fatalf("docs/reference/guarantees.md has no column %q", name)
		}
		supported[row] = yes
	}
	return supported
}

// kinds returns all operation kinds except KindImportID, which is tested through ImportIDs.
func kinds() []quipu.Kind {
	var all []quipu.Kind
	for k := quipu.Kind(1); k < quipu.KindImportID; k++ {
		all = append(all, k)
	}
	return all
}

// testSupportMatrix runs one operation for each row of the matrix. It checks that supported operations
// succeed and that all others fail with CodeUnsupported.
func testSupportMatrix(h *harness, supported map[string]bool) {
	code := func(b *store.Batch) quipu.Code {
		commit(h.store, b)
		if b.Code != quipu.CodeOK {
			return b.Code
		}
		return b.Results[len(b.Results)-1].Code
	}
	check := func(row string, got quipu.Code) {
		want := quipu.CodeOK
		if !supported[row] {
			want = quipu.CodeUnsupported
		}
		if got != want {
			h.Errorf("%s: got %v, want %v", row, got, want)
		}
	}
	for _, k := range kinds() {
		check(k.String(), code(newBatch(sampleOp(k, k.String()))))
	}
	check("request ID", code(newBatch(add("f", 1, withID(h.ids.Next())))))
	check("opaque key", code(newBatch(add("f", 1, withKey("key")))))
	check("precondition", code(newBatch(add("f", 1, ifExists()))))
	check("bounds", code(newBatch(add("f", 1, upper(10)))))
	check("expiry", code(newBatch(add("f", 1, withTTL(60_000)))))
	check("items with options", code(newBatch(addItem("items", "i", ifAbsent()))))
	check("single-name group", code(addGroup(newBatch(), store.Group{}, add("f", 1), add("f", 1))))
	check("atomic single-name group", code(addGroup(newBatch(), store.Group{AllOrNothing: true}, add("f", 1), add("f", 1))))
	check("conditional group", code(addGroup(newBatch(), store.Group{AllOrNothing: true},
		set("guard", 1, ifAbsent()), add("g", 1), addItem("items", "i"))))
	check("multi-name group", code(addGroup(newBatch(), store.Group{}, add("f", 1), add("g", 1))))
	_, err := h.store.List(h.Context(), store.ListRequest{Tenant: quipu.DefaultTenant, Limit: 1})
	check("list", codeOf(err))
	_, err = h.store.Size(h.Context(), quipu.DefaultTenant)
	check("size", codeOf(err))
}
