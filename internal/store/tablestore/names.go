package tablestore

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/redo"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
)

// fact is what a node knows of a name that was written to: the mode of its tenant, and
// whether it is a counter or a set. Both stay when the name is deleted. There may be
// millions.
type fact struct {
	name    registry.Name
	learned uint32 // when, in seconds since 1970; 0 is never
	mode    Mode
	kind    quipu.NameKind
	// listed: this node has put it on the list. Who only looked does not know that somebody has: the
	// database may have forgotten it.
	listed bool
}

// unknown reports whether it must still be found out what the part's name is. Reads
// need not know.
func (p *part) unknown() bool { return !p.reads && p.learned == 0 }

// names knows what names are.
type names struct {
	store  *Store
	listed *directory
	known  *facts[registry.Name, fact]
}

const (
	// keptNames is how many names a node remembers. To list one again costs the database as much as ten
	// adds.
	keptNames = 2 << 20
	// factsHold is how long a name is trusted to be what it was. Strict tenants forget
	// names that were deleted a day ago.
	factsHold = time.Hour
)

func newNames(s *Store, listed *directory) *names {
	return &names{store: s, listed: listed, known: newFacts(keptNames, func(f *fact) registry.Name { return f.name })}
}

// holds reports whether the fact can be trusted still. A clock may be set back a little.
func (f *fact) holds(now uint32, loss *redo.Loss) bool {
	age := time.Duration(int32(now-f.learned)) * time.Second
	return max(age, -age) < factsHold && !f.lost(loss)
}

// lost reports whether the database may have forgotten the fact.
func (f *fact) lost(loss *redo.Loss) bool {
	for ; loss != nil; loss = loss.Before {
		if f.learned >= uint32(loss.From.Unix()) && f.learned <= uint32(loss.To.Unix()) {
			return true
		}
	}
	return false
}

// lastLoss is the last one of the database, nil if there was none.
func (s *Store) lastLoss() *redo.Loss {
	if s.logs == nil {
		return nil
	}
	return s.logs.LastLoss()
}

// seconds is the time by the node's clock as facts have it.
func (s *Store) seconds() uint32 { return uint32(s.cfg.Now().Unix()) }

// recall tells the parts what their names are, and reports whether it could for all.
// Reads need no telling.
func (n *names) recall(parts []*part) bool {
	unknown := make([]*part, 0, len(parts))
	for _, p := range parts {
		if p.unknown() {
			unknown = append(unknown, p)
		}
	}
	all, now, loss := true, n.store.seconds(), n.store.lastLoss()
	n.known.getAll(len(unknown), func(i int) registry.Name { return unknown[i].name }, func(i int, f *fact) {
		if p := unknown[i]; f != nil && f.holds(now, loss) && (f.listed || p.makes == quipu.KindNone) {
			p.fact = *f
		} else {
			all = false
		}
	})
	return all
}

// group is what parts have in common whose names are learned together.
type group struct {
	mode Mode
	make quipu.NameKind // what the names become if they are nothing yet. KindNone: only look
	sure bool           // some of the operations are refused by what the name is
	own  bool
}

// learn finds out what recall did not know of a job's names. What the tenants' modes
// refuse is refused first, and makes nothing. A name that is about to be made becomes
// what its first operation needs, and is listed.
func (n *names) learn(ctx context.Context, j *job) error {
	if err := n.learnModes(ctx, j.parts, false); err != nil {
		return err
	}
	j.judge(false)
	others := slices.DeleteFunc(slices.Clone(j.parts), (*part).own) // the node's own wait for themselves
	if err := n.learnModes(ctx, others, true); err != nil {
		return err
	}
	groups := make(map[group][]*part)
	for _, p := range j.parts {
		if p.unknown() {
			p.name = p.name.Clone()
			g := group{p.mode, p.makes, p.either, p.own()}
			groups[g] = append(groups[g], p)
		}
	}
	now, learned := n.store.cfg.Now(), n.store.seconds()
	work, ctx := errgroup.WithContext(ctx)
	for g, parts := range groups {
		work.Go(func() error {
			ctx := ctx
			if g.own {
				if n.store.own.apart.Load() && !n.store.own.try(now) {
					refuseBusy(parts)
					return nil
				}
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, ownDeadline)
				defer cancel()
			}
			kinds, err := n.kinds(ctx, g, parts)
			if err == nil && g.own {
				err = n.learnModes(ctx, parts, true)
			}
			if err != nil && g.own {
				n.store.own.apart.Store(true)
				refuseBusy(parts)
				return nil
			}
			if err != nil {
				return err
			}
			for i, p := range parts {
				p.kind, p.learned, p.listed = kinds[i], learned, g.make != quipu.KindNone
				switch {
				case p.kind == quipu.KindNone:
					p.kind = g.make // for now: the next batch asks again
				case g.mode == Spread && g.make == quipu.KindCounter && !g.sure && !g.own:
					p.guesses = []fact{p.fact} // it may be a set: see claim
				default: // the node's own, too: while they are apart, one try learns their names, and the next one counts
					n.known.put(p.fact)
				}
			}
			return nil
		})
	}
	return work.Wait()
}

// proven remembers what the part's names were taken for, now that something was counted there.
func (n *names) proven(p *part) {
	for _, f := range p.guesses {
		n.known.put(f)
	}
}

// learnModes tells the parts their tenants' modes. With use it is for those that make a
// name, or leave a request id, whose tenants are in use from then on: in another mode nobody
// would find them.
func (n *names) learnModes(ctx context.Context, parts []*part, use bool) error {
	tenants := make(map[string]bool)
	concerns := func(p *part) bool { return p.unknown() && (!use || p.makes != quipu.KindNone || p.keyed) }
	for _, p := range parts {
		if concerns(p) {
			tenants[p.name.Tenant()] = true
		}
	}
	modes, err := n.store.tenants.modes(ctx, tenants, use)
	if err != nil {
		return err
	}
	for _, p := range parts {
		if concerns(p) {
			p.mode = modes[p.name.Tenant()]
		}
	}
	return nil
}

// kinds returns what the parts' names are, after making those that are nothing yet what
// they are to be.
func (n *names) kinds(ctx context.Context, g group, parts []*part) ([]quipu.NameKind, error) {
	all := namesOf(parts)
	if g.make == quipu.KindNone {
		return n.look(ctx, g.mode, all)
	}
	byTenant := map[string][]string{}
	for _, name := range all {
		byTenant[name.Tenant()] = append(byTenant[name.Tenant()], name.Name())
	}
	list, listing := errgroup.WithContext(ctx)
	list.SetLimit(sideBySide)
	for tenant, names := range byTenant {
		list.Go(func() error { return n.listed.put(listing, tenant, names) })
	}
	kinds, err := n.claim(ctx, g, all)
	if e := list.Wait(); err == nil {
		err = e
	}
	return kinds, err
}

func (n *names) claim(ctx context.Context, g group, all []registry.Name) ([]quipu.NameKind, error) {
	switch {
	case g.make == quipu.KindCounter && g.mode == Spread && !g.sure:
		// The first add finds out (runSums): asking would cost every new counter a read.
		return slices.Repeat([]quipu.NameKind{g.make}, len(all)), nil
	case g.make == quipu.KindCounter:
		return n.look(ctx, g.mode, all) // the first operation makes it one, unless it is refused
	case g.mode == Strict:
		return n.store.strict.Claim(ctx, all, g.make)
	default:
		return n.store.spread.Claim(ctx, all, g.make)
	}
}

// look returns what names are, KindNone for those that are nothing yet.
func (n *names) look(ctx context.Context, m Mode, all []registry.Name) ([]quipu.NameKind, error) {
	if m == Strict {
		return n.store.strict.Kinds(ctx, all)
	}
	totals, err := n.store.spread.Read(ctx, all)
	if err != nil {
		return nil, err
	}
	kinds := make([]quipu.NameKind, len(all))
	for i := range totals {
		kinds[i] = totals[i].Kind
	}
	return kinds, nil
}

func namesOf(parts []*part) []registry.Name {
	all := make([]registry.Name, len(parts))
	for i, p := range parts {
		all[i] = p.name
	}
	return all
}
