package cli

import (
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/api/httpapi"
)

func TestNodeTable(t *testing.T) {
	for _, tc := range []struct {
		node         httpapi.Node
		heading, row string
	}{
		{httpapi.Node{Role: "voter", Lag: 7}, "SEEN ENTRIES BEHIND HTTP", "ago 7 -"},
		{httpapi.Node{Role: httpapi.RoleMember}, "SEEN SHARDS HTTP", "ago - -"},
		{httpapi.Node{Role: httpapi.RoleMember, Shards: []int{0, 1, 2, 5, 7, 8}}, "SEEN SHARDS HTTP", "ago 0-2,5,7-8 -"},
	} {
		var out strings.Builder
		err := writeNodeTable(&out, []httpapi.Node{tc.node})
		got := strings.Join(strings.Fields(out.String()), " ")
		if err != nil || !strings.Contains(got, tc.heading) || !strings.Contains(got, tc.row) {
			t.Errorf("got %q, %v; want %q and %q", got, err, tc.heading, tc.row)
		}
	}
}
