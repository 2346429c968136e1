package quota

import (
	"context"
	"errors"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// callName is the first name of every call. It marks the call as a quota request, and is the scope of its request ID.
const callName = prefix + "call"

var errUnsupportedCall = &quipu.Error{
	Code: quipu.CodeNotReady, Message: "the node that orders the tenant's writes does not support this request; upgrade all nodes",
}

// Evaluator is a store.Evaluator that runs the calls of a Service.
type Evaluator struct {
	// Next runs all other calls.
	Next store.Evaluator
}

func isQuotaCall(call *store.Call) bool { return len(call.Names) > 0 && call.Names[0] == callName }

// AllowsDryRun implements store.DryRunner. A call cannot declare its periods, because their names depend on stored values.
func (Evaluator) AllowsDryRun(call *store.Call) bool { return isQuotaCall(call) }

// Evaluate implements store.Evaluator.
func (e Evaluator) Evaluate(dst []byte, tenant string, call *store.Call, tx store.Tx) ([]byte, bool) {
	if !isQuotaCall(call) {
		return e.Next.Evaluate(dst, tenant, call, tx)
	}
	result, err := run(tenant, call.Input, tx)
	result.Err = err
	return appendReply(dst, &result), err == nil
}

// run executes a request. After an error, the store must discard its writes.
func run(tenant, encoded string, tx store.Tx) (out Result, err error) {
	in, ok := decodeInput(encoded)
	if !ok {
		return out, errUnsupportedCall
	}
	ctx, backend, config := context.Background(), &txBackend{tx: tx}, &metering.Config{TimeZone: in.timeZone}
	t := transaction{view: view{ctx: ctx, reader: backend}}
	if in.isAdmission() {
		t.Calendar, err = metering.FixCalendar(ctx, backend, config, tenant)
	} else {
		t.Calendar, err = metering.ReadCalendar(ctx, backend, config, tenant)
	}
	if err != nil {
		return out, err
	}
	switch in.Action {
	case Consume:
		out.Quotas, err = t.consume(in.Quotas)
	case Reserve:
		out.Reservation, err = t.reserve(&in.Request)
	case Settle:
		out.Reservation, err = t.settle(&in.Request)
	case SetUsage:
		out.Quotas, err = t.setUsage(in.Quotas[0], in.IfUsed)
	case Delete:
		out.Deleted, err = t.delete(in.Quotas[0])
	}
	if err == nil && len(t.writes) > 0 {
		_, err = metering.Commit(ctx, backend, t.writes)
	}
	return out, err
}

// txBackend adapts a store.Tx to metering.Backend. It supports only Do, Read and List.
type txBackend struct {
	store.Reader // nil
	tx           store.Tx
}

// Do applies ops as one atomic group. It ignores watches, because no other write can come between a call's operations.
func (b txBackend) Do(_ context.Context, ops []store.Op, _ []store.Group, results []store.Result) {
	b.tx.Do(ops, true /* allOrNothing */, results)
}

func (b txBackend) Read(_ context.Context, ops []store.Op, results []store.Result) error {
	b.tx.Do(ops, false /* allOrNothing */, results)
	return nil
}

func (b txBackend) List(_ context.Context, req store.ListRequest) (store.ListPage, error) {
	return b.tx.List(req)
}

// transaction is a view inside a call. It collects the writes, so its reads do not see them.
type transaction struct {
	view
	writes []store.Op
}

func (t *transaction) write(op store.Op) {
	op.Tenant = t.Tenant
	t.writes = append(t.writes, op)
}

func (t *transaction) setField(name, field string, value quipu.Decimal) {
	t.write(store.Op{Kind: store.KindSetField, Name: name, Member: field, Value: value})
}

func expireAt(t time.Time) *store.Options {
	return &store.Options{Expiry: store.Expiry{Mode: store.ExpirySet, Absolute: true, Ms: t.UnixMilli()}}
}

func (t *transaction) consume(quotas []Quota) ([]Status, error) {
	periods, err := t.admit(quotas)
	if err != nil {
		return nil, err
	}
	for _, p := range periods {
		p.used, _ = p.used.Add(p.quota.Amount) // the sum is within the limit
		t.save(p)
	}
	return t.statuses(periods), nil
}

// admit returns the current periods of the request's quotas, or a denial. Of several quotas that have no room, the denial
// names the first with the longest wait, because a retry cannot succeed earlier.
func (t *transaction) admit(quotas []Quota) ([]*period, error) {
	periods := make([]*period, len(quotas))
	var longest *Denial
	for i, q := range quotas {
		p, err := t.currentPeriod(q)
		if err != nil {
			return nil, err
		}
		if d, ok := errors.AsType[*Denial](t.check(p, q.Amount)); ok && (longest == nil || d.waitMs() > longest.waitMs()) {
			longest = d
		}
		t.markLatest(p)
		periods[i] = p
	}
	if longest != nil {
		return nil, longest
	}
	return periods, nil
}

// markLatest makes a current period the latest one of its quota. Both are kept until the end of the next period, whose start
// may depend on them.
func (t *transaction) markLatest(p *period) {
	if !p.isLatest {
		_, nextEnd := p.quota.periodAt(time.Unix(p.end, 0), t.Location)
		p.keepUntil(nextEnd)
		t.write(store.Op{Kind: store.KindSet, Name: p.quota.latestName(), Value: quipu.Int(p.end), Options: p.expiry()})
	}
}

// save writes the changes to p. The caller must already have written its new hold, if any.
func (t *transaction) save(p *period) {
	var newExpiry *store.Options
	if p.expireAt != p.stored.expireAt {
		newExpiry = p.expiry()
	}
	setCounter := func(name string, value, stored quipu.Decimal) {
		if value != stored || !p.exists || newExpiry != nil {
			t.write(store.Op{Kind: store.KindSet, Name: name, Value: value, Options: newExpiry})
		}
	}
	setCounter(p.names.start, quipu.Int(p.start), quipu.Int(p.stored.start))
	setCounter(p.names.startDate, quipu.Int(p.startDate.Unix()), quipu.Int(p.stored.startDate.Unix()))
	setCounter(p.names.limit, p.limit, p.stored.limit)
	setCounter(p.names.used, p.used, p.stored.used)

	if p.reserved != p.stored.reserved {
		t.setField(p.names.holds, reservedField, p.reserved)
	}
	if p.firstExpiry != p.stored.firstExpiry {
		t.setField(p.names.holds, firstExpiryField, quipu.Int(p.firstExpiry))
	}
	for _, hold := range p.expiredHolds {
		t.write(store.Op{Kind: store.KindRemoveField, Name: p.names.holds, Member: hold})
	}
	isFirstHold := !p.hasHolds && p.firstExpiry != 0
	if isFirstHold && p.expireAt != 0 || p.hasHolds && newExpiry != nil {
		t.write(store.Op{Kind: store.KindExpire, Name: p.names.holds, Options: p.expiry()})
	}
}

// expiry returns the options that give a name the expiry of p.
func (p *period) expiry() *store.Options {
	if p.expireAt == 0 {
		return nil
	}
	return expireAt(time.Unix(p.expireAt, 0))
}
