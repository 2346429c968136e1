package migrate

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
)

// The source lists the request ids that it remembers, and the target is told to remember
// them, which may be repeated. That comes behind the values: an operation whose id is moved
// was in its counter before, so that the verification finds it there, or tells. And it is done
// once more behind the verification: then none may be new.

// idPage is how many request ids go in one call.
const idPage = 1000

// passIDs is a pass through the request ids.
func (m *migration) passIDs(ctx context.Context) error {
	if m.phase == Checking {
		return m.checkWindow(ctx)
	}
	late := 0
	for cursor := ""; ; {
		page, err := m.cfg.From.UsedIDs(ctx, cursor, idPage)
		if err != nil {
			return fmt.Errorf("list the source's request ids: %w", err)
		}
		ids := slices.DeleteFunc(page.IDs, func(id client.UsedID) bool {
			return quipu.Reserved(id.Tenant) || id.Tenant == "" || len(m.cfg.Tenants) > 0 && !slices.Contains(m.cfg.Tenants, id.Tenant)
		})
		for some := range slices.Chunk(ids, idPage) {
			fresh, err := m.cfg.To.Remember(ctx, some)
			if err != nil {
				return fmt.Errorf("have the target remember request ids: %w", err)
			}
			late += max(fresh, 0)
			m.unsure = m.unsure || fresh < 0
		}
		m.totals.RequestIDs += int64(len(ids))
		m.progress()
		if cursor = page.Cursor; cursor == "" {
			break
		}
	}
	if m.phase == Verifying && late > 0 {
		m.tell(fmt.Sprintf("%d request ids were used in the source meanwhile", late))
	}
	return nil
}

// checkWindow sees to it that the target remembers request ids for as long as the source
// does: else it would count a repeat that the source refuses as too old, or refuse one that
// the source answers.
func (m *migration) checkWindow(ctx context.Context) error {
	here, err := m.cfg.From.UsedIDs(ctx, "", 1)
	if err != nil {
		return fmt.Errorf("ask the source for its request ids: %w", err)
	}
	there, err := m.cfg.To.UsedIDs(ctx, "", 1)
	if err != nil {
		return fmt.Errorf("ask the target for its request ids: %w", err)
	}
	for _, row := range []struct {
		what        string
		here, there int64
	}{{"remembers request ids for", here.WindowMs, there.WindowMs}, {"takes request ids that are ahead by", here.SkewAllowanceMs, there.SkewAllowanceMs}} {
		if row.here != row.there {
			m.tell(fmt.Sprintf("the source %s %v, the target %v", row.what, duration(row.here), duration(row.there)))
		}
	}
	return nil
}

func duration(ms int64) time.Duration {
	return (time.Duration(ms) * time.Millisecond).Round(time.Second)
}
