package metering

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"sync"
	"time"
	_ "time/tzdata" // a container image may have no time zone database

	"github.com/cespare/xxhash/v2"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

const (
	// zoneNameSet has one item, the tenant's time zone.
	zoneNameSet = naming.HiddenPrefix + "zone/name"
	// ZoneCounter holds a hash of the tenant's time zone, so that one point read identifies a zone that this process
	// has already loaded. Its revision does not change until the tenant is deleted.
	ZoneCounter = naming.HiddenPrefix + "zone"
)

// zones maps the hash of a zone's name to its *time.Location. The time zone database bounds its size.
var zones sync.Map

func zoneHash(name string) int64 { return int64(xxhash.Sum64String(name)) }

// zonePattern excludes "localtime", "posixrules" and paths such as "Asia//Tokyo", which only some machines accept.
var zonePattern = regexp.MustCompile(`^[A-Z][\w+-]*(/[A-Z][\w+-]*){0,2}$`)

// LoadZone returns an IANA time zone, such as "Europe/Berlin". For any other name it returns a *quipu.Error with
// quipu.CodeInvalid.
func LoadZone(name string) (*time.Location, error) {
	if loc, ok := zones.Load(zoneHash(name)); ok && loc.(*time.Location).String() == name {
		return loc.(*time.Location), nil
	}
	if zonePattern.MatchString(name) && name != "Local" {
		if loc, err := time.LoadLocation(name); err == nil {
			zones.Store(zoneHash(name), loc)
			return loc, nil
		}
	}
	return nil, quipu.Invalid("timeZone", "%.64q is not an IANA time zone such as UTC or Europe/Berlin", name)
}

// Calendar is a tenant's time zone and the store's time, as of one read.
type Calendar struct {
	Tenant string
	// Now is the log time of the read.
	Now      time.Time
	Location *time.Location
	// Fixed is true if the tenant has a time zone, which then cannot change until the tenant is deleted. Otherwise
	// Location is the node's default.
	Fixed bool

	revision uint64 // of ZoneCounter
}

// Watch returns a watch that fails if the tenant has been deleted since the read. Every group that depends on the
// time zone must have this watch. The calendar must be fixed.
func (c *Calendar) Watch() store.Watch {
	return store.Watch{Tenant: c.Tenant, Name: ZoneCounter, If: quipu.Precondition{Kind: quipu.IfRevision, Revision: c.revision}}
}

// ReadCalendar returns a tenant's calendar. It writes nothing.
func ReadCalendar(ctx context.Context, r store.Reader, cfg *Config, tenant string) (*Calendar, error) {
	stored, err := ReadOne(ctx, r, quipu.Op{Kind: quipu.KindStat, Tenant: tenant, Name: ZoneCounter})
	c := &Calendar{Tenant: tenant, Now: time.UnixMilli(stored.Now), Fixed: stored.Existed, revision: stored.Revision}
	switch {
	case err != nil:
	case c.Fixed:
		c.Location, err = storedZone(ctx, r, tenant, stored.Value.Whole)
	default:
		c.Location, err = LoadZone(cmp.Or(cfg.TimeZone, "UTC"))
	}
	if err != nil {
		return nil, err
	}
	return c, nil
}

func storedZone(ctx context.Context, r store.Reader, tenant string, hash int64) (loc *time.Location, err error) {
	if loc, ok := zones.Load(hash); ok {
		return loc.(*time.Location), nil
	}
	var name string
	err = Scan(ctx, r, store.ListRequest{Target: store.ListItems, Tenant: tenant, Name: zoneNameSet}, func(e *store.ListEntry) error {
		name = e.Name
		return nil
	})
	if err != nil {
		return nil, err
	}
	// The name is missing if the tenant is being deleted or migrated. Another node may also have a newer database.
	if loc, err = LoadZone(name); err != nil || zoneHash(name) != hash {
		return nil, &quipu.Error{Code: quipu.CodeNotReady, Message: fmt.Sprintf("this node cannot load the tenant's time zone %q", name)}
	}
	return loc, nil
}

// FixCalendar returns a fixed calendar. A tenant that has no time zone gets cfg.TimeZone. The call is idempotent.
func FixCalendar(ctx context.Context, b Backend, cfg *Config, tenant string) (*Calendar, error) {
	for {
		c, err := ReadCalendar(ctx, b, cfg, tenant)
		if err != nil || c.Fixed {
			return c, err
		}
		name, absent := c.Location.String(), &quipu.Options{If: quipu.Precondition{Kind: quipu.IfAbsent}}
		_, err = Commit(ctx, b, []quipu.Op{
			{Kind: quipu.KindSet, Tenant: tenant, Name: ZoneCounter, Value: quipu.Int(zoneHash(name)), Options: absent},
			{Kind: quipu.KindDelete, Tenant: tenant, Name: zoneNameSet},
			{Kind: quipu.KindAddItem, Tenant: tenant, Name: zoneNameSet, Member: name},
		})
		if err != nil && !errors.Is(err, quipu.ErrPrecondition) {
			return nil, err
		}
	}
}
