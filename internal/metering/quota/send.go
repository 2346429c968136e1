package quota

import (
	"cmp"
	"context"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/quotarules"
	"github.com/quipudb/quipu/internal/store"
)

// Do executes requests in order, and returns a result for each. They share commits, but succeed or
// fail independently. Each must have passed Validate.
func (s *Service) Do(ctx context.Context, tenant string, requests ...Request) []Result {
	results := make([]Result, len(requests))
	w := sender{Service: s, tenant: tenant, pending: make([]pendingRequest, len(requests))}
	for i := range requests {
		w.pending[i] = pendingRequest{Request: &requests[i], result: &results[i]}
	}
	if err := w.run(pool.WithResubmission(ctx)); err != nil {
		for _, p := range w.pending {
			p.result.Err = err
		}
	}
	return results
}

// sender holds the state of one call of Do.
type sender struct {
	*Service
	tenant  string
	pending []pendingRequest // none of them has been applied

	// The guesses that the rules check.
	calendar calendar
	room     int
}

type pendingRequest struct {
	*Request
	result *Result
	// storedStartDate is a guess for SetUsage, which continues the start date of the last admission.
	storedStartDate int64
}

// run submits the pending requests until each has a result. An error applies to those that remain.
func (w *sender) run(ctx context.Context) (err error) {
	loc, ok := w.zones.Get(w.tenant)
	if !ok {
		if loc, err = metering.LoadZone(w.defaultZone()); err != nil {
			return err
		}
	}
	w.calendar = calendar{loc: loc, nowMs: max(w.now().UnixMilli()+w.skewMs.Load(), 0)}
	for len(w.pending) > 0 && err == nil {
		err = w.submit(ctx)
	}
	return err
}

func (s *Service) defaultZone() string { return cmp.Or(s.config.TimeZone, "UTC") }

// submit sends the first pending requests once, and corrects the guesses if any is deferred.
func (w *sender) submit(ctx context.Context) error {
	ops := w.nextOps()
	outcomes := make([]store.Result, len(ops))
	w.backend.Do(ctx, ops, nil, outcomes)

	sent, unsent := w.pending[:len(ops)], w.pending[len(ops):]
	var deferred []pendingRequest
	var firstDeferral *store.Result // the cause of the others
	for i, p := range sent {
		if outcomes[i].Code == store.CodeDeferred {
			deferred = append(deferred, p)
			firstDeferral = cmp.Or(firstDeferral, &outcomes[i])
		} else {
			*p.result = p.explain(&outcomes[i], w.calendar.loc)
		}
	}
	w.pending = append(deferred, unsent...)
	if firstDeferral != nil {
		return w.correct(ctx, firstDeferral)
	}
	// After a submission has failed as a whole, later requests would overtake its retry.
	switch outcome := &outcomes[0]; {
	case outcome.Now != 0: // the store has run the operation
		return nil
	case outcome.Code == quipu.CodeUnknown:
		return &quipu.Error{Code: quipu.CodeDeadline} // unlike the others, they are certainly not applied
	default:
		return outcome.Err()
	}
}

// nextOps returns the operations for as many pending requests as fit in a commit of any store.
func (w *sender) nextOps() []store.Op {
	ops, bytes := make([]store.Op, 0, len(w.pending)), 0
	for i := range w.pending {
		op := w.newOp(&w.pending[i], i > 0)
		bytes += store.MaxEncodedOpSize(&op)
		if i > 0 && bytes > limit.BatchBytes {
			break
		}
		ops = append(ops, op)
	}
	return ops
}

func (w *sender) newOp(p *pendingRequest, followsPrevious bool) store.Op {
	zone := w.calendar.loc.String()
	req := quotarules.Request{
		Action: p.Action, ReservationID: p.ReservationID, TTLMs: p.TTLMs,
		DefaultAmount: p.DefaultAmount, IfUsed: p.IfUsed,
		Zone: zone, IsDefaultZone: zone == w.defaultZone(), NowMs: w.calendar.nowMs,
		FollowsPrevious: followsPrevious, Quotas: make([]quotarules.Quota, 0, limit.QuotasPerRequest),
	}
	for _, q := range p.Quotas {
		if p.Action == SetUsage {
			q.StartDate = dateOf(p.storedStartDate)
		}
		req.Quotas = append(req.Quotas, w.calendar.quota(q))
	}
	op := req.Op(w.tenant, max(w.room, p.typicalRoom()))
	if !p.hasReservation() && !p.ID.IsZero() {
		op.Options.ID, op.Options.Fingerprint = p.ID, p.fingerprint()
	}
	return op
}

// typicalRoom returns enough room for most requests, even on quotas with many open reservations.
func (r *Request) typicalRoom() int {
	const quotasPerReservation = 4 // a Settle need not list them
	switch r.Action {
	case Consume:
		return 96 * (len(r.Quotas) - 1) // for a new period; the operation's overhead pays for one
	case Reserve:
		return 192 * len(r.Quotas)
	case Settle:
		return 288 * max(len(r.Quotas), quotasPerReservation)
	}
	return 0
}

// correct updates the guesses from the deferral of the first pending request.
func (w *sender) correct(ctx context.Context, deferral *store.Result) error {
	ctx, cancel := pool.WithTimer(ctx)
	defer cancel()
	if ctx.Err() != nil {
		return &quipu.Error{Code: quipu.CodeDeadline} // another attempt could end as unknown
	}
	reply, ok := quotarules.DecodeReply(deferral.Reply)
	if !ok {
		return undecodable(deferral)
	}
	w.calendar = calendar{loc: w.calendar.loc, nowMs: deferral.Now}
	switch reply.Verdict {
	case quotarules.WrongPeriod:
		w.skewMs.Store(deferral.Now - w.now().UnixMilli())
	case quotarules.WrongStartDate:
		w.pending[0].storedStartDate = reply.StartDate
	case quotarules.NeedsRoom:
		w.room = 2 * reply.Room // the values may grow, and the later requests probably need as much
	case quotarules.WrongZone:
		stored, err := metering.ReadCalendar(ctx, w.backend, w.config, w.tenant)
		if err != nil {
			return err
		}
		w.calendar.loc = stored.Location
		w.zones.Add(strings.Clone(w.tenant), stored.Location)
	}
	return nil
}
