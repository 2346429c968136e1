// Package migrate moves counters, item sets and request ids from one running cluster to
// another, whatever stores the two have, for `quipu migrate`.
//
// It keeps no state: the lists of both clusters are in one order, so they are walked
// side by side, a page of each in memory, and what the target lacks is written. All
// writes are absolute (this value, this item), so that a repeat changes nothing, and a
// run that was killed is begun again as if it were the first. [Run] makes three passes:
//
//  1. Check. What the target holds under names of the source must be the same already,
//     or nothing is written.
//  2. Copy what is missing.
//  3. After a quiet time, verify: every value, item and expiry is compared again. The
//     quiet time outlasts requests of a killed run that are still on their way, which
//     would take back what is counted later, and shows whether the source is still
//     written to.
//
// Request ids follow the values, so that what a client repeats gets its first answer from
// the target and counts nothing (ids.go). Revisions are not moved: they are the store's own.
package migrate

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
)

// Config says what is moved where.
type Config struct {
	From *client.Client
	// To is to have client.Config.NoIDs: the run gives each write an id of its own.
	To *client.Client
	// Tenants are those to be moved, all of the source if empty.
	Tenants []string
	// Mode is how the tenants are to be kept in the target, "spread" or "strict"; if
	// empty, as they are there, but strict ones are not made spread.
	Mode string
	// Mirror makes the moved tenants as they are in the source, also where the target
	// has other values already, or more names and items.
	Mirror bool
	// LeaveIDs leaves the request ids where they are.
	LeaveIDs bool
	// Quiet is the time between the last write and the verification.
	Quiet time.Duration
	// Patience is how long the target may take no write before Run gives up, a minute
	// if 0.
	Patience time.Duration
	// OnProgress, if not nil, is called often.
	OnProgress func(Phase, Totals)
	// OnDifference, if not nil, is told of each difference that ends the run.
	OnDifference func(string)
	// OnEmpty, if not nil, is told which of Tenants have no names in the source: that is no
	// failure, but may be a misspelt one.
	OnEmpty func(tenant string)
}

// Phase is a part of a run.
type Phase string

// The phases, in their order.
const (
	Checking  Phase = "checking"
	Copying   Phase = "copying"
	Waiting   Phase = "waiting"
	Verifying Phase = "verifying"
)

// Totals are what a pass has found in the source.
type Totals struct {
	Tenants  int64 `json:"tenants"`
	Counters int64 `json:"counters"`
	Sets     int64 `json:"sets"`
	Items    int64 `json:"items"`
	// Written is how many values, items and expiries the run wrote.
	Written int64 `json:"written"`
	// RequestIDs are those that the source remembers.
	RequestIDs int64 `json:"requestIds"`
}

var (
	// ErrInTheWay: the target holds other things under these names, or can't hold what
	// the source has. Nothing was written.
	ErrInTheWay = errors.New("the target can't take what the source has")
	// ErrChanged: the verification found differences.
	ErrChanged = errors.New("source and target differ")
)

// Run moves, and returns nil when the target has been seen to hold what the source holds.
func Run(ctx context.Context, cfg Config) (Totals, error) {
	if cfg.Patience <= 0 {
		cfg.Patience = time.Minute
	}
	m := &migration{cfg: cfg, writer: writer{to: cfg.To, patience: cfg.Patience}}
	if err := m.askStore(ctx); err != nil {
		return m.totals, fmt.Errorf("ask the target: %w", err)
	}
	if err := m.pass(ctx, Checking); err != nil {
		return m.totals, err
	}
	if m.differences > 0 {
		return m.totals, fmt.Errorf("%w (differences: %d): nothing was written", ErrInTheWay, m.differences)
	}
	if err := m.pass(ctx, Copying); err != nil {
		return m.totals, err
	}
	copied := m.totals.Tenants
	m.phase = Waiting
	m.progress()
	select {
	case <-time.After(cfg.Quiet):
	case <-ctx.Done():
		return m.totals, ctx.Err()
	}
	m.unsure = false
	if err := m.pass(ctx, Verifying); err != nil {
		return m.totals, err
	}
	if m.unsure && m.differences == 0 {
		// What was done under such ids is in the values by now.
		ids := m.totals.RequestIDs
		m.cfg.LeaveIDs = true
		if err := m.pass(ctx, Verifying); err != nil {
			return m.totals, err
		}
		m.totals.RequestIDs = ids
	}
	switch {
	case m.differences > 0:
		return m.totals, fmt.Errorf("%w (differences: %d)", ErrChanged, m.differences)
	case m.totals.Tenants != copied:
		// A tenant without names is not listed, and so not compared.
		return m.totals, fmt.Errorf("%w: the source had %d tenants and has %d now", ErrChanged, copied, m.totals.Tenants)
	}
	return m.totals, nil
}

// migration is one run.
type migration struct {
	cfg         Config
	phase       Phase
	totals      Totals
	differences int
	writer      writer
	database    bool // the target counts in one, where sets do not expire
	unsure      bool // an answer was lost that may have told of new request ids

	// Of the present tenant:
	tenant   string
	from, to *client.Client
	spread   bool // in the target
	absent   []absent
}

// absent is a name that the target lacks, at least as this kind.
type absent struct {
	name string
	kind quipu.NameKind
}

func (m *migration) progress() {
	m.totals.Written = m.writer.written
	if m.cfg.OnProgress != nil {
		m.cfg.OnProgress(m.phase, m.totals)
	}
}

// askStore finds out whether the target counts in a database: there alone the nodes' own
// tenant is spread.
func (m *migration) askStore(ctx context.Context) error {
	own, err := m.cfg.To.WithTenant(quipu.NodeTenant)
	if err != nil {
		return err
	}
	mode, err := own.TenantMode(ctx)
	m.database = mode == "spread"
	return err
}

// differ notes a difference that ends the run.
func (m *migration) differ(name, format string, args ...any) {
	m.tell(fmt.Sprintf("%s/%s: ", m.tenant, name) + fmt.Sprintf(format, args...))
}

func (m *migration) tell(difference string) {
	m.differences++
	if m.cfg.OnDifference != nil {
		m.cfg.OnDifference(difference)
	}
}

// pass goes once through all that is to be moved.
func (m *migration) pass(ctx context.Context, phase Phase) error {
	m.phase, m.totals = phase, Totals{}
	if len(m.cfg.Tenants) > 0 {
		for _, tenant := range m.cfg.Tenants {
			if err := m.pastTenant(ctx, tenant); err != nil {
				return err
			}
		}
	} else {
		err := sideBySide(tenants(ctx, m.cfg.From), tenants(ctx, m.cfg.To), func(source, target *entry) error {
			switch tenant := named(source, target); {
			case quipu.Reserved(tenant): // each cluster's own
			case source != nil:
				return m.pastTenant(ctx, tenant)
			case m.cfg.Mirror && m.phase != Copying:
				return m.onlyThere(ctx, tenant)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	err := m.writer.flush(ctx)
	if err == nil && !m.cfg.LeaveIDs {
		err = m.passIDs(ctx)
	}
	m.progress()
	return err
}

// onlyThere tells of a tenant that has names in the target alone. The source may have had it
// when a former run moved it, or never: who wants it to be emptied has to name it.
func (m *migration) onlyThere(ctx context.Context, tenant string) error {
	to, err := m.cfg.To.WithTenant(tenant)
	if err != nil {
		return err
	}
	for _, l := range []list{counters(ctx, to), sets(ctx, to)} {
		for e, err := range l {
			if err != nil {
				return fmt.Errorf("tenant %s: list the target: %w", tenant, err)
			}
			if !passing(nil, &e) {
				m.tell(fmt.Sprintf("tenant %s is only in the target: choose the tenants to be moved, with it if it is to be emptied", tenant))
				return nil
			}
		}
	}
	return nil
}

func (m *migration) pastTenant(ctx context.Context, tenant string) (err error) {
	m.tenant = tenant
	m.totals.Tenants++
	if m.from, err = m.cfg.From.WithTenant(tenant); err != nil {
		return err
	}
	if m.to, err = m.cfg.To.WithTenant(tenant); err != nil {
		return err
	}
	switch m.phase {
	case Checking:
		err = m.mode(ctx)
	case Copying:
		var there string
		there, err = m.to.TenantMode(ctx)
		m.spread = there == "spread"
	}
	if err != nil {
		return fmt.Errorf("tenant %s: %w", tenant, err)
	}
	before := m.totals.Counters + m.totals.Sets
	err = sideBySide(counters(ctx, m.from), counters(ctx, m.to), func(source, target *entry) error { return m.counter(ctx, source, target) })
	if err == nil {
		err = sideBySide(sets(ctx, m.from), sets(ctx, m.to), func(source, target *entry) error { return m.set(ctx, source, target) })
	}
	if err == nil {
		err = m.askAbsent(ctx)
	}
	if err != nil {
		return fmt.Errorf("tenant %s: %w", tenant, err)
	}
	if m.phase == Checking && len(m.cfg.Tenants) > 0 && m.cfg.OnEmpty != nil && m.totals.Counters+m.totals.Sets == before {
		m.cfg.OnEmpty(tenant)
	}
	return nil
}

// mode sees to it that the tenant is kept in the target as it is meant to be. That
// stays for ever with the first write, so it is nothing to decide silently.
func (m *migration) mode(ctx context.Context) error {
	if m.cfg.Mode != "" {
		m.spread = m.cfg.Mode == "spread"
		err := m.to.SetTenantMode(ctx, m.cfg.Mode)
		if errors.Is(err, client.ErrRefused) {
			err = fmt.Errorf("%w: %w", ErrInTheWay, err)
		}
		if err != nil {
			return fmt.Errorf("make it %s in the target: %w", m.cfg.Mode, err)
		}
		return nil
	}
	there, err := m.to.TenantMode(ctx)
	if err != nil {
		return err
	}
	m.spread = there == "spread"
	here, err := m.from.TenantMode(ctx)
	if err == nil && m.spread && here != there {
		err = fmt.Errorf("%w: it is %s in the source and would be %s in the target, for ever: choose a mode", ErrInTheWay, here, there)
	}
	return err
}

// counter treats a counter that the source or the target has, or both.
func (m *migration) counter(ctx context.Context, source, target *entry) error {
	name := named(source, target)
	if source != nil {
		m.totals.Counters++
		m.progress()
		if m.phase == Checking && m.spread && source.ttl != 0 {
			m.differ(name, "expires, which spread tenants do not serve")
			return nil
		}
		if source.value == math.MaxInt64 || source.value == math.MinInt64 {
			// A list tells the nearest value of one that is beyond 64 bits.
			if _, err := m.from.Get(ctx, name); err != nil {
				return fmt.Errorf("read %s: %w", name, err)
			}
		}
	}
	switch {
	case same(source, target):
		return nil
	case m.phase == Checking && target == nil:
		return m.isAbsent(ctx, name, quipu.KindCounter)
	case m.phase == Copying && !m.writes(target):
		return nil // it came since the check: the verification will tell
	case m.phase == Copying && source == nil:
		return m.writer.put(ctx, quipu.Op{Kind: quipu.KindDelete, Tenant: m.tenant, Name: name, Options: m.unchanged(target, nil)})
	case m.phase == Copying:
		return m.writer.put(ctx, quipu.Op{Kind: quipu.KindSet, Tenant: m.tenant, Name: name, Value: source.value, Options: m.unchanged(target, expiry(source, target))})
	case m.phase == Checking && m.cfg.Mirror, passing(source, target):
		return nil
	}
	m.differ(name, "%v in the source, %v in the target", source, target)
	return nil
}

// unchanged has a write to a counter refused where that is not as it was found. What a killed run
// had sent may come when the clients have long been counting there: it would take that back.
// Spread tenants serve no such condition.
func (m *migration) unchanged(target *entry, o *quipu.Options) *quipu.Options {
	if m.spread {
		return o
	}
	if o == nil {
		o = &quipu.Options{}
	}
	o.If = quipu.Precondition{Kind: quipu.IfAbsent}
	if target != nil {
		o.If = quipu.Precondition{Kind: quipu.IfRevision, Revision: target.revision}
	}
	return o
}

// writes reports whether a difference is to be levelled where the target has this.
func (m *migration) writes(target *entry) bool { return target == nil || m.cfg.Mirror }

// set treats a set that the source or the target has, or both.
func (m *migration) set(ctx context.Context, source, target *entry) error {
	name := named(source, target)
	if source == nil {
		switch {
		case m.phase == Copying && m.writes(target):
			return m.writer.put(ctx, quipu.Op{Kind: quipu.KindDelete, Tenant: m.tenant, Name: name})
		case m.phase == Copying, m.phase == Checking && m.cfg.Mirror, passing(source, target):
			return nil
		}
		m.differ(name, "a set of %d items only in the target", target.value)
		return nil
	}
	m.totals.Sets++
	m.progress()
	if m.phase == Checking {
		if m.database && source.ttl != 0 {
			m.differ(name, "is a set that expires, which databases do not serve")
			return nil
		}
		if target == nil {
			m.totals.Items += source.value
			return m.isAbsent(ctx, name, quipu.KindItems)
		}
	}
	held := none
	if target != nil {
		held = items(ctx, m.to, name)
	}
	gone := passing(source, target)
	anew := false // the last item that is removed takes the expiry along, and the next begins a set without
	err := sideBySide(items(ctx, m.from, name), held, func(source, target *entry) error {
		anew = anew || source == nil && m.phase == Copying && m.cfg.Mirror
		if source != nil {
			m.totals.Items++
			m.progress()
		}
		return m.item(ctx, name, source, target, gone)
	})
	if err != nil || sameExpiry(source, target) && !(anew && source.ttl != 0) || gone && m.phase != Copying {
		return err
	}
	// A set without expiry may be one that a killed run did not come to the end of.
	level := m.writes(target) || target.ttl == 0
	switch {
	case m.phase == Copying && level:
		// The items first: what is not there can't expire.
		if err := m.writer.flush(ctx); err != nil {
			return err
		}
		return m.writer.put(ctx, quipu.Op{Kind: quipu.KindExpire, Tenant: m.tenant, Name: name, Options: expiry(source, target)})
	case m.phase == Copying, m.phase == Checking && level:
		return nil
	}
	m.differ(name, "a set that %s in the source, and %s in the target", source.end(), target.end())
	return nil
}

// item treats an item of a set of the source, which may be about to be gone.
func (m *migration) item(ctx context.Context, set string, source, target *entry, gone bool) error {
	switch {
	case source != nil && target != nil:
		return nil
	case m.phase == Copying && !m.writes(target):
		return nil
	case m.phase == Copying && source == nil:
		return m.writer.put(ctx, quipu.Op{Kind: quipu.KindRemoveItem, Tenant: m.tenant, Name: set, Item: target.name})
	case m.phase == Copying:
		return m.writer.put(ctx, quipu.Op{Kind: quipu.KindAddItem, Tenant: m.tenant, Name: set, Item: source.name})
	case m.phase == Checking && (m.cfg.Mirror || target == nil), gone:
		return nil // what is missing is what a killed run did not come to
	case source == nil:
		m.differ(set, "item %q only in the target", target.name)
	default:
		m.differ(set, "item %q only in the source", source.name)
	}
	return nil
}

// askedOps is how many names are asked for at once: few enough for a slow database.
const askedOps = 100

// isAbsent notes a name that the target does not list as this kind; it may be of the
// other, which is asked for many at once.
func (m *migration) isAbsent(ctx context.Context, name string, kind quipu.NameKind) error {
	m.absent = append(m.absent, absent{name, kind})
	if len(m.absent) < askedOps {
		return nil
	}
	return m.askAbsent(ctx)
}

func (m *migration) askAbsent(ctx context.Context) error {
	ops := make([]quipu.Op, len(m.absent))
	for i, a := range m.absent {
		ops[i] = quipu.Op{Kind: quipu.KindGet, Name: a.name}
	}
	results, err := m.to.Batch(ctx, ops)
	if err != nil {
		return fmt.Errorf("ask the target for names: %w", err)
	}
	for i, a := range m.absent {
		switch r := &results[i]; {
		case r.Code.Retryable():
			return fmt.Errorf("ask the target for %s: %w", a.name, r.Err())
		case a.kind == quipu.KindCounter && r.Code == quipu.CodeWrongKind:
			m.differ(a.name, "a counter in the source, a set in the target")
		case a.kind == quipu.KindItems && r.Existed:
			m.differ(a.name, "a set in the source, a counter in the target")
		}
	}
	m.absent = m.absent[:0]
	return nil
}
