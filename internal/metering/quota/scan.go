package quota

import (
	"context"
	"slices"
	"strings"

	"github.com/quipudb/quipu/internal/quotarules"
	"github.com/quipudb/quipu/internal/store"
)

// scannedPage has the quotas in a range of keys, with the values that a listing needs for most of them.
type scannedPage struct {
	quotas []listedQuota // sorted by key
	next   string        // the After of the next page, or empty on the last one

	// windows has the values in that range under each of windowPrefixes, by name.
	windowPrefixes []string
	windows        map[string]string
}

// listedQuota is a quota of a scannedPage. It is also a quotarules.Reader, which has yet to load any other name.
type listedQuota struct {
	page   *scannedPage
	key    string
	quota  Quota
	latest *store.ListEntry // nil if the quota is archived

	period   quotarules.Status
	isListed bool
	// isInFuture is true if Filter.At is in a period that has not begun.
	isInFuture bool
}

func (l *listedQuota) Get(name string) (value string, exists bool) {
	switch prefix := strings.TrimSuffix(name, l.key); {
	case prefix == quotarules.LatestPrefix && l.latest == nil:
		return "", false
	case prefix == quotarules.LatestPrefix:
		return l.latest.Packed, true
	case slices.Contains(l.page.windowPrefixes, prefix):
		value, exists = l.page.windows[name]
		return value, exists
	}
	return "", true
}

func (l *listedQuota) isIdle(c *calendar) bool {
	v := quotarules.NewView(l, c.nowMs)
	return v.IsIdle(l.key) && v.Damaged() == ""
}

// scan returns the quotas on one page that match the names and the step of req and f, and the calendar at the time of
// its first read.
//
// For an earlier month or year, it merges the latest periods with their history. It scans the latest periods first: a
// period that moves into the history meanwhile is then seen twice rather than missed.
func (s *Service) scan(ctx context.Context, req store.ListRequest, f *Filter) (*calendar, *scannedPage, error) {
	c, latest, err := s.listNames(ctx, req, quotarules.LatestPrefix)
	if err != nil {
		return nil, nil, err
	}
	page := &scannedPage{quotas: make([]listedQuota, 0, len(latest.Entries)), next: latest.After}
	add := func(key string, entry *store.ListEntry) {
		q := parseKey(key)
		if page.covers(key) && strings.HasPrefix(q.Name, req.Prefix) && f.matches(q) {
			page.quotas = append(page.quotas, listedQuota{page: page, key: key, quota: q, latest: entry})
		}
	}
	archived, err := s.scanWindows(ctx, req, f.windowPrefixes(c), page)
	if err != nil {
		return nil, nil, err
	}
	for i := range latest.Entries {
		key := latest.Entries[i].Name[len(quotarules.LatestPrefix):]
		add(key, &latest.Entries[i])
		delete(archived, key)
	}
	if len(archived) > 0 {
		for key := range archived {
			add(key, nil)
		}
		slices.SortFunc(page.quotas, func(a, b listedQuota) int { return strings.Compare(a.key, b.key) })
	}
	return c, page, nil
}

// windowPrefixes returns the prefixes of the history that can have the periods that f selects.
func (f *Filter) windowPrefixes(c *calendar) []string {
	prefixes := func(at int64) []string { return quotarules.HistoryPrefixes(Quota{Step: f.Step}.key(), at) }
	switch {
	case !f.StartedIn.IsZero():
		first, last := c.startsIn(f.StartedIn)
		return slices.Compact(slices.Sorted(slices.Values(append(prefixes(first), prefixes(last)...))))
	case !f.At.IsZero():
		return prefixes(f.At.Unix())
	}
	return nil
}

// scanWindows reads the history under the prefixes into the page, and returns its keys. The shortest scan ends the
// page.
func (s *Service) scanWindows(
	ctx context.Context, req store.ListRequest, prefixes []string, page *scannedPage,
) (keys map[string]bool, err error) {
	page.windowPrefixes = prefixes
	page.windows, keys = make(map[string]string), make(map[string]bool)
	for _, prefix := range page.windowPrefixes {
		window := req
		window.Target, window.Prefix = store.ListHiddenNames, prefix+req.Prefix
		if req.After != "" {
			window.After = prefix + strings.TrimPrefix(req.After, quotarules.LatestPrefix)
		}
		list, err := s.backend.List(ctx, window)
		if err != nil {
			return nil, err
		}
		for _, e := range list.Entries {
			page.windows[e.Name], keys[e.Name[len(prefix):]] = e.Packed, true
		}
		if last := strings.TrimPrefix(list.After, prefix); list.More && page.covers(last) {
			page.next = quotarules.LatestPrefix + last
		}
	}
	return keys, nil
}

// covers reports whether a key is not after the page's range.
func (p *scannedPage) covers(key string) bool {
	return p.next == "" || key <= strings.TrimPrefix(p.next, quotarules.LatestPrefix)
}

// listNames returns a page of hidden names, and the calendar at its time. The last page has no After.
func (s *Service) listNames(
	ctx context.Context, req store.ListRequest, prefix string,
) (*calendar, store.ListPage, error) {
	req.Target, req.Prefix = store.ListHiddenNames, prefix+req.Prefix
	page, err := s.backend.List(ctx, req)
	if err != nil {
		return nil, page, err
	}
	// The calendar is read second, because the tenant's first quota may also fix its time zone.
	c, err := s.readCalendar(ctx, req.Tenant)
	if err != nil {
		return nil, page, err
	}
	if page.Now != 0 { // it is 0 for a tenant that does not exist
		c.nowMs = page.Now
	}
	if !page.More {
		page.After = ""
	}
	return c, page, nil
}
