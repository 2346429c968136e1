package quota

import (
	"context"
	"errors"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/go-json-experiment/json"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// callName is the first name of every call. It marks the call as a quota request, and is the scope of its request ID.
const callName = prefix + "call"

// action selects the work of a call.
type action string

const (
	consume action = "consume"
	reserve action = "reserve"
	settle  action = "settle"
)

// request is the input of a call, and reply is its reply, both in JSON. Nodes of different releases exchange them, and
// replies are stored with request IDs. To change their meaning, add an action.
type request struct {
	Action    action
	TimeZone  string  `json:",omitzero"` // for a tenant that has none
	ID        string  `json:",omitzero"` // of the reservation
	Quotas    []Quota `json:",omitzero"`
	Amount    quipu.Decimal
	TimeoutMs int64 `json:",omitzero"`
}

type reply struct {
	Consumed    []Status    `json:",omitzero"` // without names, so that it fits in limit.StoredReplyBytes
	Reservation Reservation `json:",omitzero"`
	Denial      *Denial     `json:",omitzero"`
	Code        quipu.Code  `json:",omitzero"` // of any other error
	Message     string      `json:",omitzero"`
}

// fingerprint identifies a request for its retries, which may have other limits and start dates. Fingerprints are stored,
// so the result must never change.
func (r *request) fingerprint() uint64 {
	data := store.AppendDecimal(nil, r.Amount)
	for _, q := range r.Quotas {
		data = store.AppendText(store.AppendText(data, q.Name), q.Step.String())
	}
	return xxhash.Sum64(data)
}

// call commits a valid request.
func (s Service) call(ctx context.Context, tenant string, req *request, id quipu.RequestID) (out reply, replayed bool, err error) {
	req.TimeZone = s.Config.TimeZone
	input, err := json.Marshal(req)
	if err != nil {
		return out, false, quipu.Invalid("request", "cannot be encoded: %v", err)
	}
	call := store.Call{Names: []string{callName, metering.CalendarHash}, Input: string(input), Deferrable: true}
	if req.ID != "" {
		call.Names = append(call.Names, reservationPrefix+req.ID, openPrefix+req.ID)
	}
	for _, q := range req.Quotas {
		call.Names = append(call.Names, q.latestName())
	}
	op := quipu.Op{Kind: store.KindCall, Tenant: tenant, Name: callName, Options: &quipu.Options{ID: id}}
	store.SetPayload(&op, string(call.Append(nil)))
	store.SetFingerprint(&op, req.fingerprint())

	result, text := s.Backend.Call(ctx, op)
	switch result.Code {
	case quipu.CodeOK, quipu.CodeAborted:
	case quipu.CodeIDReused:
		return out, false, &quipu.Error{Code: result.Code, Message: "the request ID was already used with another amount or other quotas"}
	default:
		return out, false, result.Err()
	}
	switch err := json.Unmarshal([]byte(text), &out); {
	case err != nil && result.Code == quipu.CodeOK:
		return reply{}, false, &quipu.Error{Code: quipu.CodeUnknown, Message: "cannot decode the reply", Cause: err}
	case err != nil:
		return reply{}, false, errUnsupportedCall
	case out.Denial != nil:
		return out, false, out.Denial
	case out.Code != quipu.CodeOK:
		return out, false, &quipu.Error{Code: out.Code, Message: out.Message}
	}
	return out, result.Replayed, nil
}

var errUnsupportedCall = &quipu.Error{
	Code: quipu.CodeNotReady, Message: "the node that orders the tenant's writes does not support this request; upgrade all nodes",
}

// Evaluator is a store.Evaluator that runs the calls of a Service.
type Evaluator struct {
	// Next runs all other calls.
	Next store.Evaluator
}

// Evaluate implements store.Evaluator.
func (e Evaluator) Evaluate(dst []byte, tenant string, call *store.Call, tx store.Tx) ([]byte, bool) {
	if len(call.Names) == 0 || call.Names[0] != callName {
		return e.Next.Evaluate(dst, tenant, call, tx)
	}
	out, err := run(tenant, call.Input, tx)
	if err != nil && !errors.As(err, &out.Denial) {
		out.Code, out.Message = store.AsError(err).Code, err.Error()
	}
	encoded, encodeErr := json.Marshal(&out)
	return append(dst, encoded...), err == nil && encodeErr == nil
}

// run executes a request. After an error, the store must discard its writes.
func run(tenant, input string, tx store.Tx) (out reply, err error) {
	var req request
	if json.Unmarshal([]byte(input), &req, json.RejectUnknownMembers(true)) != nil {
		return out, errUnsupportedCall
	}
	ctx, backend := context.Background(), txBackend{tx: tx}
	calendar, err := metering.FixCalendar(ctx, backend, &metering.Config{TimeZone: req.TimeZone}, tenant)
	if err != nil {
		return out, err
	}
	t := transaction{view: view{ctx, backend, calendar}}
	switch req.Action {
	case consume:
		out.Consumed, err = t.consume(&req)
	case reserve:
		out.Reservation, err = t.reserve(&req)
	case settle:
		out.Reservation, err = t.settle(&req)
	default:
		err = errUnsupportedCall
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
func (b txBackend) Do(_ context.Context, ops []quipu.Op, _ []store.Group, results []quipu.Result) {
	b.tx.Do(ops, true /* allOrNothing */, results)
}

func (b txBackend) Read(_ context.Context, ops []quipu.Op, results []quipu.Result) error {
	b.tx.Do(ops, false /* allOrNothing */, results)
	return nil
}

func (b txBackend) List(_ context.Context, req store.ListRequest) (store.ListPage, error) {
	return b.tx.List(req)
}

// transaction is a view inside a call. It collects the writes, so its reads do not see them.
type transaction struct {
	view
	writes []quipu.Op
}

func (t *transaction) write(op quipu.Op) {
	op.Tenant = t.Tenant
	t.writes = append(t.writes, op)
}

func (t *transaction) setField(name, field string, value quipu.Decimal) {
	t.write(quipu.Op{Kind: quipu.KindSetField, Name: name, Member: field, Value: value})
}

func expireAt(t time.Time) *quipu.Options {
	return &quipu.Options{Expiry: quipu.Expiry{Mode: quipu.ExpirySet, Absolute: true, Ms: t.UnixMilli()}}
}

func (t *transaction) consume(req *request) ([]Status, error) {
	periods, err := t.admit(req)
	if err != nil {
		return nil, err
	}
	for _, p := range periods {
		p.used, _ = p.used.Add(req.Amount) // the sum is within the limit
		t.save(p)
	}
	statuses := t.statuses(periods)
	for i := range statuses {
		statuses[i].Name = ""
	}
	return statuses, nil
}

// admit returns the current periods of the request's quotas, or a denial. Of several quotas that have no room, the denial
// names the first with the longest wait, because a retry cannot succeed earlier.
func (t *transaction) admit(req *request) ([]*period, error) {
	periods := make([]*period, len(req.Quotas))
	var longest *Denial
	for i, q := range req.Quotas {
		p, err := t.currentPeriod(q)
		if err != nil {
			return nil, err
		}
		if d, ok := errors.AsType[*Denial](t.check(p, req.Amount)); ok && (longest == nil || d.wait() > longest.wait()) {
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
		t.write(quipu.Op{Kind: quipu.KindSet, Name: p.quota.latestName(), Value: quipu.Int(p.end), Options: expireAt(nextEnd)})
		p.keepUntil(nextEnd)
	}
}

// save writes the changes to p. The caller must already have written its new hold, if any.
func (t *transaction) save(p *period) {
	var newExpiry *quipu.Options
	if p.expireAt != p.stored.expireAt {
		newExpiry = p.expiry()
	}
	setCounter := func(name string, value, stored quipu.Decimal) {
		if value != stored || !p.exists || newExpiry != nil {
			t.write(quipu.Op{Kind: quipu.KindSet, Name: name, Value: value, Options: newExpiry})
		}
	}
	setCounter(p.names.start, p.startCounter(), p.stored.startCounter())
	setCounter(p.names.limit, p.limit, p.stored.limit)
	setCounter(p.names.used, p.used, p.stored.used)

	if p.reserved != p.stored.reserved {
		t.setField(p.names.holds, reservedField, p.reserved)
	}
	if p.firstExpiry != p.stored.firstExpiry {
		t.setField(p.names.holds, firstExpiryField, quipu.Int(p.firstExpiry))
	}
	for _, hold := range p.expiredHolds {
		t.write(quipu.Op{Kind: quipu.KindRemoveField, Name: p.names.holds, Member: hold})
	}
	isFirstHold := !p.hasHolds && p.firstExpiry != 0
	if isFirstHold || p.hasHolds && newExpiry != nil {
		t.write(quipu.Op{Kind: quipu.KindExpire, Name: p.names.holds, Options: p.expiry()})
	}
}

// expiry returns the options that give a name the expiry of p.
func (p *period) expiry() *quipu.Options { return expireAt(time.Unix(p.expireAt, 0)) }
