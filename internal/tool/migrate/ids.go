package migrate

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/tool/admin"
	"github.com/quipudb/quipu/internal/wire"
)

// idPageSize is the number of request IDs to list or import per call.
const idPageSize = 1000

// syncRequestIDs imports the source's request IDs into the target, which is idempotent. In the
// Checking phase it only compares the clusters' settings.
//
// It runs at the end of each pass. An operation whose ID has been copied is already reflected in the
// source's values, so verification either finds its effect in the target or reports a difference.
// In the Verifying phase, an ID that is new to the target reveals a late write to the source.
func (m *migration) syncRequestIDs(ctx context.Context) error {
	if m.phase == Checking {
		return m.checkIDSettings(ctx)
	}
	newIDs := 0
	cursor := ""
	for {
		page, err := admin.UsedIDs(ctx, m.cfg.From, cursor, idPageSize)
		if err != nil {
			return fmt.Errorf("list the source's request IDs: %w", err)
		}
		ids := slices.DeleteFunc(page.IDs, func(id wire.UsedID) bool {
			selected := len(m.cfg.Tenants) == 0 || slices.Contains(m.cfg.Tenants, id.Tenant)
			return quipu.IsReserved(id.Tenant) || id.Tenant == "" || !selected
		})
		for chunk := range slices.Chunk(ids, idPageSize) {
			added, err := admin.ImportIDs(ctx, m.cfg.To, chunk)
			if err != nil {
				return fmt.Errorf("import request IDs into the target: %w", err)
			}
			if added < 0 { // a response was lost
				m.newIDsUnknown = true
			} else {
				newIDs += added
			}
		}
		m.totals.RequestIDs += int64(len(ids))
		m.reportProgress()
		cursor = page.Cursor
		if cursor == "" {
			break
		}
	}
	if m.phase == Verifying && newIDs > 0 {
		m.reportDifference(fmt.Sprintf("%d request IDs were used in the source after the copy", newIDs))
	}
	return nil
}

// checkIDSettings checks that both clusters accept the same range of request IDs. Otherwise the target
// could apply a retry that the source rejects as expired, or reject a retry that the source would
// replay.
func (m *migration) checkIDSettings(ctx context.Context) error {
	// Every page of IDs includes the settings, so request the smallest page.
	source, err := admin.UsedIDs(ctx, m.cfg.From, "", 1)
	if err != nil {
		return fmt.Errorf("read the source's request ID settings: %w", err)
	}
	target, err := admin.UsedIDs(ctx, m.cfg.To, "", 1)
	if err != nil {
		return fmt.Errorf("read the target's request ID settings: %w", err)
	}
	for _, s := range []struct {
		setting        string
		source, target int64
	}{
		{"request ID retention", source.RetentionMs, target.RetentionMs},
		{"max clock skew", source.MaxClockSkewMs, target.MaxClockSkewMs},
	} {
		if s.source != s.target {
			m.reportDifference(fmt.Sprintf("%s is %v in the source, %v in the target",
				s.setting, roundedDuration(s.source), roundedDuration(s.target)))
		}
	}
	return nil
}

func roundedDuration(ms int64) time.Duration {
	return (time.Duration(ms) * time.Millisecond).Round(time.Second)
}
