package tablestore

import (
	"context"
	"math/rand/v2"
	"slices"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
)

// List implements store.Reader. A page is not of one moment: a name that is made or
// deleted meanwhile is in it or not. Tenants are listed from their first write on,
// or from when their mode was chosen, also when all of their names were deleted.
func (s *Store) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	switch req.Target {
	case store.ListTenants:
		names, more, err := s.names.listed.page(ctx, "", req.Prefix, req.After, req.Limit)
		return pageOf(names, more), err
	case store.ListItems:
		items, more, err := s.sets.List(ctx, registry.NewName(req.Tenant, req.Name), req.Prefix, req.After, req.Limit)
		return pageOf(items, more), err
	}
	for {
		names, more, err := s.names.listed.page(ctx, req.Tenant, req.Prefix, req.After, req.Limit)
		if err != nil {
			return store.ListPage{}, err
		}
		entries, now, err := s.existing(ctx, req.Tenant, names)
		if err != nil {
			return store.ListPage{}, err
		}
		page := store.ListPage{More: more, Now: now}
		for _, e := range entries {
			if req.Kind == quipu.KindNone || req.Kind == e.Kind {
				page.Entries = append(page.Entries, e)
			}
		}
		if len(names) > 0 {
			page.After = names[len(names)-1]
		}
		if len(page.Entries) > 0 || !more {
			return page, nil
		}
		req.After = page.After
	}
}

func pageOf(names []string, more bool) store.ListPage {
	page := store.ListPage{More: more, Entries: make([]store.ListEntry, len(names))}
	for i, name := range names {
		page.Entries[i].Name, page.After = name, name
	}
	return page
}

// existing reads names of a tenant and returns those that exist, and at what time.
func (s *Store) existing(ctx context.Context, tenant string, names []string) (entries []store.ListEntry, now int64, err error) {
	ops, results := make([]quipu.Op, len(names)), make([]quipu.Result, len(names))
	for i, name := range names {
		ops[i] = quipu.Op{Kind: quipu.KindStat, Tenant: tenant, Name: name}
	}
	if err := s.Read(ctx, ops, results); err != nil {
		return nil, 0, err
	}
	for i := range results {
		if results[i].Code.Retryable() {
			return nil, 0, results[i].Err() // nobody knows whether it belongs there
		}
		if r := &results[i]; r.Existed {
			now = max(now, r.Now)
			entries = append(entries, store.ListEntry{Name: names[i], Kind: r.Kind, Value: r.Value, Revision: r.Revision, ExpireAt: r.ExpireAt})
		}
	}
	return entries, now, nil
}

// Size implements store.Reader. It reads every name of the tenant.
func (s *Store) Size(ctx context.Context, tenant string) (n int64, err error) {
	req := store.ListRequest{Tenant: tenant, Limit: limit.ListPage}
	for {
		page, err := s.List(ctx, req)
		n += int64(len(page.Entries))
		if err != nil || !page.More {
			return n, err
		}
		req.After = page.After
	}
}

// Random implements store.Reader. Of a tenant with more than a page of names it picks
// among those of one partition of the directory.
func (s *Store) Random(ctx context.Context, tenant string) (string, bool, error) {
	names, more, err := s.names.listed.page(ctx, tenant, "", "", limit.ListPage)
	if err != nil || !more {
		return s.anyOf(ctx, tenant, names, err)
	}
	for _, n := range rand.Perm(directoryParts) {
		names, err := s.names.listed.sample(ctx, tenant, n, sampled)
		if name, ok, err := s.anyOf(ctx, tenant, names, err); ok || err != nil {
			return name, ok, err
		}
	}
	return "", false, nil
}

const (
	// sampled is how many names Random takes of a partition, triedTogether how many it
	// reads at once until one exists.
	sampled       = 256
	triedTogether = 16
)

// anyOf returns one of the names that exists.
func (s *Store) anyOf(ctx context.Context, tenant string, names []string, err error) (string, bool, error) {
	if err != nil {
		return "", false, err
	}
	rand.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	for some := range slices.Chunk(names, triedTogether) {
		found, _, err := s.existing(ctx, tenant, some)
		if err != nil {
			return "", false, err
		}
		if len(found) > 0 {
			return found[0].Name, true, nil
		}
	}
	return "", false, nil
}
