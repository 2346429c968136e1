// Package migrate implements quipu migrate, which copies counters, item sets, hashes and request IDs from
// one running cluster (the source) to another (the target). The clusters may use different stores.
//
// A migration keeps no state. Both clusters list names in the same order, so it merge-joins the
// listings a page at a time and writes the differences. All writes are idempotent, so an interrupted
// migration can simply be run again. [Run] makes three passes:
//
//  1. Check that any existing data in the target matches the source. If not, nothing is written.
//  2. Copy the missing data.
//  3. Wait for the settle time, then verify every value, item, field and TTL. The wait lets delayed requests
//     from an interrupted run arrive before verification, rather than overwrite later updates. It also
//     reveals clients that are still writing to the source.
//
// Hidden names, which hold usage history, quotas and deduplication records, are migrated like other names. They keep
// their absolute expiry instead of their TTL, because it relates to the timestamps of events and periods.
//
// Request IDs are copied after the values, so that a client that retries against the target gets its
// original result. Revisions are specific to a store and are not copied.
package migrate

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/tool/admin"
)

// Config configures a migration.
type Config struct {
	// From is the client for the source.
	From *client.Client
	// To is the client for the target. It should set client.Config.NoIDs, because the migration
	// assigns request IDs itself.
	To *client.Client
	// Tenants lists the tenants to migrate. Empty means all tenants of the source.
	Tenants []string
	// Mirror makes the migrated tenants identical to the source, by overwriting and deleting data in
	// the target.
	Mirror bool
	// SkipRequestIDs disables copying request IDs.
	SkipRequestIDs bool
	// SettleTime is the delay between the last write and verification.
	SettleTime time.Duration
	// OnProgress, if not nil, is called for every name, item and field, so it must be fast.
	OnProgress func(Phase, Totals)
	// OnDifference, if not nil, receives a description of each difference that makes Run fail.
	OnDifference func(string)
	// OnEmptyTenant, if not nil, is called for each of Tenants that has no data in the source. That is
	// not an error, but the name may be misspelled.
	OnEmptyTenant func(tenant string)
}

// Phase is a stage of a migration.
type Phase string

// The phases, in order.
const (
	Checking  Phase = "checking"
	Copying   Phase = "copying"
	Waiting   Phase = "waiting"
	Verifying Phase = "verifying"
)

// Totals counts the data that the current pass has found in the source.
type Totals struct {
	Tenants  int64 `json:"tenants"`
	Counters int64 `json:"counters"`
	Sets     int64 `json:"sets"`
	Items    int64 `json:"items"`
	Hashes   int64 `json:"hashes"`
	Fields   int64 `json:"fields"`
	// Written is the number of write operations applied to the target in the whole run.
	Written int64 `json:"written"`
	// RequestIDs is the number of request IDs that the source retains for the migrated tenants.
	RequestIDs int64 `json:"requestIds"`
	// HiddenNames is the number of hidden counters, sets and hashes. The other totals exclude them.
	HiddenNames int64 `json:"hiddenNames"`
}

func (t *Totals) names() int64 { return t.Counters + t.Sets + t.Hashes + t.HiddenNames }

var (
	// ErrConflict means that the target has conflicting data or settings. No data was copied.
	ErrConflict = errors.New("the target conflicts with the source")
	// ErrMismatch means that verification found differences after the copy.
	ErrMismatch = errors.New("source and target differ")
)

// Run performs a migration. It returns a nil error only after verifying that the target matches the
// source.
func Run(ctx context.Context, cfg Config) (Totals, error) {
	m := &migration{cfg: cfg, writer: writer{to: admin.WithHidden(cfg.To)}, copiedTenants: make(map[string]bool)}
	if err := m.checkAllTenantsVisible(ctx); err != nil {
		return m.totals, err
	}

	if err := m.runPass(ctx, Checking); err != nil {
		return m.totals, err
	}
	if m.differences > 0 {
		return m.totals, fmt.Errorf("%w (differences: %d): nothing was written", ErrConflict, m.differences)
	}

	if err := m.runPass(ctx, Copying); err != nil {
		return m.totals, err
	}

	m.phase = Waiting
	m.reportProgress()
	if !background.Sleep(ctx, cfg.SettleTime) {
		return m.totals, ctx.Err()
	}

	m.newIDsUnknown = false
	if err := m.runPass(ctx, Verifying); err != nil {
		return m.totals, err
	}
	if m.newIDsUnknown && m.differences == 0 {
		// If the response to an import of request IDs was lost, some IDs may have been new to the
		// target without being reported. Any writes that used them are in the source's values by now,
		// so compare the values again.
		ids := m.totals.RequestIDs
		m.cfg.SkipRequestIDs = true
		if err := m.runPass(ctx, Verifying); err != nil {
			return m.totals, err
		}
		m.totals.RequestIDs = ids
	}

	if m.differences > 0 {
		return m.totals, fmt.Errorf("%w (differences: %d)", ErrMismatch, m.differences)
	}
	return m.totals, nil
}

// migration holds the state of one Run.
type migration struct {
	cfg           Config
	phase         Phase
	totals        Totals
	differences   int
	writer        writer
	copiedTenants map[string]bool
	newIDsUnknown bool // a lost response left the number of newly imported request IDs unknown

	// State for the current tenant.
	tenant     string
	from, to   *client.Client // list either the visible or the hidden names
	kindChecks []kindCheck
}

// kindCheck is a name that the target does not list under the given kind. The name may still exist there
// as another kind.
type kindCheck struct {
	name string
	kind store.NameKind
}

func (m *migration) reportProgress() {
	m.totals.Written = m.writer.written
	if m.cfg.OnProgress != nil {
		m.cfg.OnProgress(m.phase, m.totals)
	}
}

// checkAllTenantsVisible returns an error if all tenants are to be migrated and a token may not see them
// all. A listing omits the tenants that its token lacks, so verification would not notice them.
func (m *migration) checkAllTenantsVisible(ctx context.Context) error {
	if len(m.cfg.Tenants) > 0 {
		return nil
	}
	// Listing request IDs requires a token for all tenants.
	for _, c := range []*client.Client{m.cfg.From, m.cfg.To} {
		if _, err := admin.UsedIDs(ctx, c, "", 1); err != nil {
			return fmt.Errorf("check access to all tenants at %s: %w", c.Servers()[0], err)
		}
	}
	return nil
}

// reportEntry reports a difference for a name in the current tenant.
func (m *migration) reportEntry(name, format string, args ...any) {
	m.reportDifference(displayName(m.tenant, name) + ": " + fmt.Sprintf(format, args...))
}

// displayName formats a name for messages, without the control character that starts a hidden name.
func displayName(tenant, name string) string {
	if rest, hidden := strings.CutPrefix(name, naming.HiddenPrefix); hidden {
		return tenant + "/" + rest + " (hidden)"
	}
	return tenant + "/" + name
}

// count adds n to one of the totals, unless name is hidden.
func (m *migration) count(total *int64, name string, n int64) {
	if !naming.IsHidden(name) {
		*total += n
	}
	m.reportProgress()
}

// countName counts a name in total, or in Totals.HiddenNames.
func (m *migration) countName(total *int64, name string) {
	if naming.IsHidden(name) {
		m.totals.HiddenNames++
	}
	m.count(total, name, 1)
}

// reportDifference records a difference, which makes Run fail after the current pass.
func (m *migration) reportDifference(difference string) {
	m.differences++
	if m.cfg.OnDifference != nil {
		m.cfg.OnDifference(difference)
	}
}

// runPass visits all data to be migrated. The phase determines whether differences are reported or
// written to the target.
func (m *migration) runPass(ctx context.Context, phase Phase) error {
	m.phase = phase
	m.totals = Totals{}
	if len(m.cfg.Tenants) > 0 {
		for _, tenant := range m.cfg.Tenants {
			if err := m.visitTenant(ctx, tenant); err != nil {
				return err
			}
		}
	} else {
		err := mergeJoin(listTenants(ctx, m.cfg.From), listTenants(ctx, m.cfg.To), func(source, target *entry) error {
			switch tenant := nameOf(source, target); {
			case quipu.IsReserved(tenant): // reserved tenants are local to each cluster
			case source != nil:
				if m.phase == Copying {
					m.copiedTenants[tenant] = true
				}
				return m.visitTenant(ctx, tenant)
			case m.copiedTenants[tenant]: // its names have expired or been deleted since the copy
				return m.visitTenant(ctx, tenant)
			case m.cfg.Mirror && m.phase != Copying:
				return m.checkTargetOnlyTenant(ctx, tenant)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}

	err := m.writer.flush(ctx)
	if err == nil && !m.cfg.SkipRequestIDs {
		err = m.syncRequestIDs(ctx)
	}
	m.reportProgress()
	return err
}

// checkTargetOnlyTenant reports a difference if a tenant that the source lacks has data in the target.
// The data may come from an earlier migration or be unrelated, so Mirror deletes it only if the tenant
// is listed in Config.Tenants.
func (m *migration) checkTargetOnlyTenant(ctx context.Context, tenant string) error {
	to, err := m.cfg.To.WithTenant(tenant)
	if err != nil {
		return err
	}
	var listings []listing
	for _, c := range []*client.Client{to, admin.WithHidden(to)} {
		listings = append(listings, listCounters(ctx, c), listSets(ctx, c), listHashes(ctx, c))
	}
	for _, l := range listings {
		for e, err := range l {
			if err != nil {
				return fmt.Errorf("tenant %s: list the target: %w", tenant, err)
			}
			if !e.expiresSoon() {
				m.reportDifference(fmt.Sprintf("tenant %s is only in the target: list the tenants to migrate, and include it to empty it", tenant))
				return nil
			}
		}
	}
	return nil
}

// visitTenant runs the current pass over one tenant's names.
func (m *migration) visitTenant(ctx context.Context, tenant string) (err error) {
	m.tenant = tenant
	m.totals.Tenants++
	if m.from, err = m.cfg.From.WithTenant(tenant); err != nil {
		return err
	}
	if m.to, err = m.cfg.To.WithTenant(tenant); err != nil {
		return err
	}

	namesBefore := m.totals.names()
	if err = m.visitNames(ctx); err == nil {
		m.from, m.to = admin.WithHidden(m.from), admin.WithHidden(m.to)
		err = m.visitNames(ctx)
	}
	if err != nil {
		return fmt.Errorf("tenant %s: %w", tenant, err)
	}

	isEmpty := m.totals.names() == namesBefore
	if isEmpty && m.phase == Checking && len(m.cfg.Tenants) > 0 && m.cfg.OnEmptyTenant != nil {
		m.cfg.OnEmptyTenant(tenant)
	}
	return nil
}

// visitNames runs the current pass over the names that m.from and m.to list.
func (m *migration) visitNames(ctx context.Context) error {
	err := mergeJoin(listCounters(ctx, m.from), listCounters(ctx, m.to), func(source, target *entry) error {
		return m.visitCounter(ctx, source, target)
	})
	for _, c := range m.collections() {
		if err == nil {
			err = mergeJoin(c.listNames(ctx, m.from), c.listNames(ctx, m.to), func(source, target *entry) error {
				return m.visitCollection(ctx, c, source, target)
			})
		}
	}
	if err != nil {
		return err
	}
	return m.flushKindChecks(ctx)
}

// visitCounter checks, copies or verifies one counter. Either source or target may be nil.
func (m *migration) visitCounter(ctx context.Context, source, target *entry) error {
	name := nameOf(source, target)
	if source != nil {
		m.countName(&m.totals.Counters, name)
	}

	switch {
	case sameEntry(source, target):
		return nil
	case m.phase == Checking && target == nil:
		return m.queueKindCheck(ctx, name, store.KindCounter)
	case m.phase == Copying && !m.mayWrite(target):
		return nil // changed since the check; verification will report it
	case m.phase == Copying && source == nil:
		return m.deleteIfUnchanged(ctx, target)
	case m.phase == Copying:
		op := client.Op{Kind: client.KindSet, Tenant: m.tenant, Name: name, Value: source.value, IfRevision: ifUnchanged(target)}
		copyExpiry(&op, source, target)
		return m.writer.put(ctx, op)
	case m.phase == Checking && m.cfg.Mirror, expiresSoon(source, target):
		return nil // the difference will be overwritten, or will expire
	}
	m.reportEntry(name, "%v in the source, %v in the target", source, target)
	return nil
}

// ifUnchanged returns the precondition that the target's name has not changed since it
// was listed. Without it, a delayed request from an interrupted run could overwrite later updates by
// clients.
func ifUnchanged(target *entry) *uint64 {
	if target == nil {
		return new(uint64) // the name must not exist
	}
	return new(target.revision)
}

func (m *migration) deleteIfUnchanged(ctx context.Context, target *entry) error {
	return m.writer.put(ctx, client.Op{Kind: client.KindDelete, Tenant: m.tenant, Name: target.name, IfRevision: ifUnchanged(target)})
}

// mayWrite reports whether the migration may create, overwrite or delete the target entry.
func (m *migration) mayWrite(target *entry) bool { return target == nil || m.cfg.Mirror }

// kindCheckBatchSize is the number of names to read per call. It is small to suit a slow database.
const kindCheckBatchSize = 100

// queueKindCheck queues a check that name does not exist in the target as a different kind.
func (m *migration) queueKindCheck(ctx context.Context, name string, kind store.NameKind) error {
	m.kindChecks = append(m.kindChecks, kindCheck{name, kind})
	if len(m.kindChecks) < kindCheckBatchSize {
		return nil
	}
	return m.flushKindChecks(ctx)
}

// flushKindChecks runs the queued checks, and reports each name that has different kinds in the two clusters.
func (m *migration) flushKindChecks(ctx context.Context) error {
	var ops []client.Op
	for _, check := range m.kindChecks {
		ops = append(ops, client.Op{Kind: client.KindGet, Name: check.name},
			client.Op{Kind: client.KindGetField, Name: check.name, Member: "any"})
	}
	results, err := readAnyKind(ctx, m.to, ops)
	if err != nil {
		return fmt.Errorf("read from the target: %w", err)
	}
	for i, check := range m.kindChecks {
		kind := store.KindItems
		switch asCounter, asHash := &results[2*i], &results[2*i+1]; {
		case !asCounter.Existed:
			continue
		case asCounter.Err == nil:
			kind = store.KindCounter
		case asHash.Err == nil:
			kind = store.KindHash
		}
		if kind != check.kind {
			m.reportEntry(check.name, "a %v in the source, a %v in the target", check.kind, kind)
		}
	}
	m.kindChecks = m.kindChecks[:0]
	return nil
}

// readAnyKind runs a batch of reads. It fails unless each result has either no error or quipu.ErrWrongKind.
func readAnyKind(ctx context.Context, c *client.Client, reads []client.Op) ([]client.Result, error) {
	results, _ := c.Batch(ctx, reads) // each result has its own error
	for _, r := range results {
		if r.Err != nil && !errors.Is(r.Err, quipu.ErrWrongKind) {
			return nil, r.Err
		}
	}
	return results, nil
}
