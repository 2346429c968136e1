package httpapi

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// TestListMembers checks the limits on the members of one name and of one page.
func TestListMembers(t *testing.T) {
	handler := newTestHandler(t)
	const sets = "/v1/tenants/t/sets"
	fullPage := slices.Repeat([]int{maxMembersPerName}, maxMembersPerPage/maxMembersPerName)
	for i, size := range append(fullPage, 1, maxMembersPerName+1, 2) {
		items := make([]string, size)
		for j := range items {
			items[j] = fmt.Sprintf(`"%d"`, j)
		}
		doRequest(handler, "POST", fmt.Sprintf("%s/%02d/items", sets, i), `{"items":[`+strings.Join(items, ",")+"]}")
	}
	cursor := ""
	for _, want := range [][]int{fullPage, {1, 0, 2}} {
		_, body, _ := doRequest(handler, "GET", sets+"?members=true&cursor="+cursor, "")
		var page setsJSON
		if err := json.Unmarshal([]byte(body), &page); err != nil {
			t.Fatal(err)
		}
		var got []int
		for _, set := range page.Sets {
			got = append(got, len(set.Items))
		}
		if !slices.Equal(got, want) {
			t.Errorf("got sets with %v items, want %v", got, want)
		}
		cursor = page.Cursor
	}
}

// TestListMembersOfGrownSet checks that a part of a set is never presented as the whole.
func TestListMembersOfGrownSet(t *testing.T) {
	s := memstore.New(memstore.Config{})
	var b store.Batch
	for _, item := range []string{"a", "b"} {
		b.Add(&store.Op{Kind: store.KindAddItem, Tenant: "t", Name: "s", Member: item}, store.Hash("t", "s"), false /* coalesce */)
	}
	s.Submit(&b, func(*store.Batch) {})
	names := store.ListPage{Entries: []store.ListEntry{{Name: "s", Kind: store.KindItems, Value: quipu.Int(1)}}}
	if members, err := listMembers(t.Context(), s, "t", &names); err != nil || len(members) != 0 {
		t.Errorf("got %v, %v; want no members", members, err)
	}
}
