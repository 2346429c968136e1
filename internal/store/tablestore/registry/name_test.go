package registry

import (
	"fmt"
	"strings"
	"testing"
)

func TestNames(t *testing.T) {
	var m Namer
	var all []Name
	names := []string{"", "n", "a\x00b", strings.Repeat("long", 2000)}
	for i := range 1000 {
		names = append(names, fmt.Sprint("n", i))
	}
	for _, name := range names {
		all = append(all, m.Name("t", name))
	}
	for i, n := range all {
		if n != NewName("t", names[i]) || n.Tenant() != "t" || n.Name() != names[i] || !n.Of("t") || n.Of("") || n.Of("t\x00n") {
			t.Errorf("%.20q of %q, want %.20q", n.Name(), n.Tenant(), names[i])
		}
		if again, ok := ParseName(n.Key('C').ID); !ok || again != n {
			t.Errorf("%.20q is %.20q", n.Key('C').ID, again.id)
		}
	}
	if _, ok := ParseName("no tenant"); ok {
		t.Error("a partition of no name has one")
	}
}
