package tablestore

import (
	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// creates returns what an operation makes of an absent name. To take away what never was makes nothing of it, also with
// a request id: whoever does so first may want it for either.
func creates(k quipu.Kind) quipu.NameKind {
	switch k {
	case quipu.KindAdd, quipu.KindSet:
		return quipu.KindCounter
	case quipu.KindAddItem:
		return quipu.KindItems
	default:
		return quipu.KindNone
	}
}

// needs returns what a name must be for an operation, if it is anything.
func needs(op *quipu.Op) quipu.NameKind {
	switch op.Kind {
	case quipu.KindGet, quipu.KindAdd, quipu.KindSet, quipu.KindReset:
		return quipu.KindCounter
	case quipu.KindCount, quipu.KindHasItem, quipu.KindAddItem, quipu.KindRemoveItem:
		return quipu.KindItems
	}
	if op.Options != nil {
		return op.Options.RequireKind
	}
	return quipu.KindNone
}

// refusal tells why an operation on this name is refused before it runs, CodeOK if it
// is not. nil stands for all names of a tenant.
func (p *part) refusal(r *store.Record) quipu.Code {
	if p == nil || r.Op.Kind == quipu.KindImportID {
		return quipu.CodeUnsupported
	}
	cell := p.mode == Strict && p.kind != quipu.KindItems && (p.kind == quipu.KindCounter || needs(&r.Op) != quipu.KindItems)
	o := r.Op.Options
	switch {
	case cell:
		return quipu.CodeOK
	case r.Op.Kind == quipu.KindSweep, r.Op.Kind == quipu.KindExpire:
		return quipu.CodeUnsupported
	case o == nil && r.Ops == 1:
		return quipu.CodeOK
	case o == nil:
		if _, ok := batchSum(r); !ok {
			return quipu.CodeOverflow
		}
		return quipu.CodeOK
	case o.HasLower, o.HasUpper, o.Saturate, o.If.Kind != quipu.IfAlways, o.Expiry.Mode == quipu.ExpirySet:
		return quipu.CodeUnsupported // that there be no expiry may be asked for
	case r.Op.Kind == quipu.KindSet && o.RequireKind == quipu.KindItems:
		return quipu.CodeWrongKind
	case !o.ID.IsZero() && !o.ID.IsUUIDv7:
		return quipu.CodeUnsupported // the id must tell its own age
	}
	return quipu.CodeOK
}

// changes reports whether the operation may change the name.
func (p *part) changes(op *quipu.Op) bool { return !op.Kind.IsRead() && p.fits(op) }

// changing is how many of the part's operations may change the name.
func (p *part) changing() (n int) {
	for _, i := range p.records {
		if p.changes(&p.job.batch.Records[i].Op) {
			n++
		}
	}
	return n
}

// fits reports whether the name is what the operation needs.
func (p *part) fits(op *quipu.Op) bool {
	want := needs(op)
	return want == quipu.KindNone || p.kind == quipu.KindNone || want == p.kind
}

// alien reports whether the name, a counter, can never serve the operation.
func (p *part) alien(op *quipu.Op) bool {
	return p.kind != quipu.KindItems && (op.Kind == quipu.KindAddItem || op.Kind == quipu.KindRemoveItem)
}

// misfit answers an operation that does not fit the name, from how that stands: an
// absent name has neither value nor items, but stays what it was.
func misfit(op *quipu.Op, present quipu.Result) quipu.Result {
	if present.Code == quipu.CodeOK && (present.Existed || creates(op.Kind) != quipu.KindNone) {
		present.Code = quipu.CodeWrongKind
	}
	return present
}
