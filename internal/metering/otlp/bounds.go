package otlp

// The series of a histogram are shared by senders whose bounds can differ, for example during a release. To keep the
// buckets cumulative, a point also adds to the existing buckets that it lacks. It finds them through the union of all
// bounds that its metric name has had.

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

// union holds the bounds of one metric name. It only grows, up to limit.OTLPBuckets.
type union struct {
	name    string
	header  store.Result // the number of stored bounds, with their hash as the fraction
	buckets []sample     // sorted; only the bounds are used
	added   []sample     // the buckets that are not stored yet
	used    bool         // a point has been planned
	fenced  bool         // the batch rewrites the header, which makes concurrent writers read their series again
}

// hashBounds returns a hash that fits in a layout.
func hashBounds(buckets []sample) uint64 {
	id := make(identity, 0, 256)
	for i := range buckets {
		id = id.number(math.Float64bits(buckets[i].bound))
	}
	return xxhash.Sum64(id) % maxBoundsHash
}

func compareBounds(a, b sample) int { return cmp.Compare(a.bound, b.bound) }

// loadUnion sets u.buckets. If they are those of p, as usual, it reads nothing.
func (b *batch) loadUnion(ctx context.Context, u *union, p *point) error {
	if u.header.Value.Fraction() == p.bounds {
		u.buckets = slices.Clone(p.samples[firstBucketSample:])
		return nil
	}
	var reads readSet
	stored := make([]store.Result, u.header.Value.Floor())
	for i := range stored {
		reads.stat(u.boundName(i), &stored[i])
	}
	_, err := reads.run(ctx, b)
	u.buckets = []sample{bucket(math.Inf(1), infinity)}
	for i := range stored {
		bound := math.Float64frombits(uint64(stored[i].Value.Floor()))
		u.buckets = append(u.buckets, bucket(bound, formatBound(bound)))
	}
	slices.SortFunc(u.buckets, compareBounds)
	return err
}

func (u *union) boundName(i int) string { return u.name + "/" + strconv.Itoa(i) }

// fillBuckets sets the outputs of each histogram point, and reads their series. It shortens the batch if the
// additional buckets do not fit.
func (b *batch) fillBuckets(ctx context.Context) error {
	space, filled := groupBytes, 0
	for i := range b.points {
		p := &b.points[i]
		if u := b.unions[p.metric.name]; p.hasBuckets() && b.checkTime(p) == Accepted {
			if u.buckets == nil {
				if err := b.loadUnion(ctx, u, p); err != nil {
					return err
				}
			}
			u.fill(p)
		}
		if space -= maxEncodedBytes(b.tenant, b.points[:i+1]); space < 0 && i > 0 {
			b.points = b.points[:i]
			break
		}
		if &p.outputs[0] != &p.samples[0] {
			filled += len(p.outputs)
			b.resolve(p, p.preferred)
		}
	}
	if filled == 0 {
		return nil
	}
	if err := b.request.reserveBuckets(filled); err != nil {
		return err
	}
	_, err := b.readWithSeries(ctx, nil)
	return err
}

// fill adds the bounds of p to u, and gives p an output for each bound of u. A bucket that p lacks gets
// the increment of the next lower bucket of p, because only those observations are certain to be in it.
func (u *union) fill(p *point) {
	own := p.samples[firstBucketSample:]
	if slices.EqualFunc(own, u.buckets, func(a, b sample) bool { return a.bound == b.bound }) {
		return
	}
	for _, s := range own {
		switch i, found := slices.BinarySearchFunc(u.buckets, s, compareBounds); {
		case found:
		case len(u.buckets) == limit.OTLPBuckets:
			p.warnings[BoundLimit] = true
		default:
			u.buckets, u.added = slices.Insert(u.buckets, i, s), append(u.added, s)
		}
	}
	before, after := splitAtBound(own[len(own)-1].name)
	p.outputs = slices.Clone(p.samples[:firstBucketSample])
	for _, s := range u.buckets {
		i, found := slices.BinarySearchFunc(own, s, compareBounds)
		if found {
			p.outputs = append(p.outputs, own[i])
			continue
		}
		s.name, s.filled, s.source = before+s.le+after, true, noSource
		if i > 0 {
			s.source = own[i-1].source
		}
		if len(s.name) <= quipu.MaxNameBytes { // otherwise the series cannot exist
			p.outputs = append(p.outputs, s)
		}
	}
}

// splitAtBound returns the parts of the name of a +Inf bucket before and after the bound.
func splitAtBound(name string) (before, after string) {
	const label = `le="` + infinity + `"`
	end := max(strings.Index(name, "{"+label), strings.Index(name, ","+label)) + len(label)
	return name[:end-len(infinity)], name[end:]
}

// unionOps returns the operations that must store new bounds before the batch is committed, if any.
func (b *batch) unionOps() (ops []store.Op) {
	for _, u := range b.unions {
		if !u.used || len(u.added) == 0 {
			continue
		}
		header := b.setIfUnchanged(u.name, &u.header, 0)
		header.Value = quipu.NewDecimal(u.header.Value.Floor()+int64(len(u.added)), hashBounds(u.buckets))
		ops = append(ops, header)
		for i, s := range u.added {
			name := u.boundName(int(u.header.Value.Floor()) + i)
			ops = append(ops, store.Op{
				Kind: store.OpSet, Tenant: b.tenant, Name: name, Value: quipu.Int(int64(math.Float64bits(s.bound))),
			})
		}
	}
	return ops
}

// useUnion guards a histogram point against concurrent changes to the set of its series, which are in b.targets.
func (b *batch) useUnion(p *point, createsSeries bool) {
	u, count := b.unions[p.metric.name], b.targets[countSample]
	if !u.used {
		u.used = true
		b.watches = append(b.watches, store.Watch{Tenant: b.tenant, Name: u.name, If: unchanged(&u.header)})
	}
	// New buckets start from the values that were read, and other writers must not overlook them. Neither matters for a
	// new histogram with all bounds, which is the common case.
	if createsSeries &&
		(count.kind != store.TypeNone || len(p.samples)-firstBucketSample < len(u.buckets) || p.warnings[BoundLimit]) {
		b.watches = append(b.watches, store.Watch{Tenant: b.tenant, Name: count.name, If: count.guard})
		if !u.fenced {
			u.fenced = true
			b.ops = append(b.ops, store.Op{Kind: store.OpSet, Tenant: b.tenant, Name: u.name})
			b.ops[len(b.ops)-1].Value = u.header.Value
		}
	}
}
