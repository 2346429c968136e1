package usage

import (
	"context"
	"strings"

	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// Name is a metric that has history.
type Name struct {
	Metric string
	Type   store.NameType
}

// afterAll sorts after every byte that can follow a rollup's type or start.
const afterAll = "~"

// Names returns up to maxNames metrics that have history and start with prefix, in the order of their rollups. after is
// empty for the first page. next is the value of after for the next page, or empty after the last page.
//
// It omits the buckets of request metrics, because most reports cannot use them. See checkBuckets.
func (r *Reporter) Names(
	ctx context.Context, prefix, after string, maxNames int,
) (names []Name, next string, err error) {
	if strings.Contains(prefix, "{") {
		return nil, "", nil
	}
	// A name can take one read, so a large page could exceed the deadline of a request.
	const maxPage = 100
	return r.names(ctx, prefix, after, min(maxNames, maxPage))
}

// names reads a few rollups at a time, and skips the remaining rollups of each name that it finds.
func (r *Reporter) names(
	ctx context.Context, prefix, after string, maxNames int,
) (names []Name, next string, err error) {
	const rollupsPerRead = 32
	req := store.ListRequest{
		Target: store.ListHiddenNames,
		Tenant: r.Tenant,
		Prefix: metering.RollupPrefix + prefix,
		After:  after,
		Limit:  rollupsPerRead,
	}
	for {
		page, err := r.Reader.List(ctx, req)
		if err != nil {
			return nil, "", err
		}
		for _, e := range page.Entries {
			rollup, ok := metering.ParseRollup(e.Name)
			if !ok || e.Name < req.After {
				continue
			}
			if rollup.Type == store.TypeSet || !metering.IsRequestBuckets(rollup.Metric, store.LatestVersion) {
				if len(names) == maxNames {
					return names, req.After, nil
				}
				names = append(names, Name{rollup.Metric, rollup.Type})
			}
			req.After = rollup.KindPrefix() + afterAll
		}
		if !page.More {
			return names, "", nil
		}
		req.After = max(req.After, page.After)
	}
}
