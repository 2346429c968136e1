package httpapi

import (
	"context"
	"fmt"
	"net/http"
	"sync"

	"github.com/danielgtaylor/huma/v2"
	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

const (
	// maxMembersPerName is the size of the largest set or hash whose members a list of names can include.
	maxMembersPerName = 100
	maxMembersPerPage = limit.ListPage
	// memberReaders is the number of names whose members one request reads at a time. Concurrent reads share the
	// round trip that makes them linearizable.
	memberReaders = 32
)

var membersParam = queryParameter{
	name: "members", schema: &huma.Schema{Type: huma.TypeBoolean},
	description: fmt.Sprintf("Include the items or fields of the names that have at most %d.", maxMembersPerName),
}

func wantsMembers(r *http.Request) bool { return r.URL.Query().Get(membersParam.name) == "true" }

// listMembers returns the members of the small sets and hashes in names. It shortens names to keep the total within
// maxMembersPerPage. It omits a name whose members it cannot list completely, for example because it has just grown.
func listMembers(ctx context.Context, reader store.Reader, tenant string, names *store.ListPage) (map[string]store.ListPage, error) {
	var mu sync.Mutex
	members := make(map[string]store.ListPage)
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(memberReaders)
	total := 0
	for i, e := range names.Entries {
		if e.Value.Floor() > maxMembersPerName {
			continue
		}
		req := store.ListRequest{Target: store.ListItems, Tenant: tenant, Name: e.Name, Kind: e.Kind, Limit: int(e.Value.Floor())}
		total += req.Limit
		if total > maxMembersPerPage {
			names.Entries = names.Entries[:i]
			names.More, names.After = true, names.Entries[i-1].Name
			break
		}
		group.Go(func() error {
			page, err := reader.List(ctx, req)
			if err == nil && !page.More {
				mu.Lock()
				defer mu.Unlock()
				members[e.Name] = page
			}
			return err
		})
	}
	return members, group.Wait()
}
