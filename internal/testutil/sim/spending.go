package sim

import (
	"errors"
	"fmt"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/quotarules"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/storetest"
)

// A customer has spendingTiers quotas of quotaTenant, and calls often enough to exhaust them.
const spendingTiers, tierLimit, callsPerCustomer = 3, 6, 12

// customer draws amounts from tiers. The same atomic group adds each amount to the customer's bill, which is a counter
// with the customer's name. Unlike a real event, that add has no protection of its own against a retry.
type customer struct {
	name  string
	calls int
	// The sums of the consumes and settlements that have succeeded, and of those that may have.
	acknowledged, unknown int64
}

func (c *customer) quotas(amount int64) (quotas []quotarules.Quota) {
	for tier := 1; tier <= spendingTiers; tier++ {
		quotas = append(quotas, quotarules.Quota{
			Key: fmt.Sprint(c.name, "/", tier), Tier: tier, Amount: quipu.Int(amount), Limit: quipu.Int(tierLimit),
			Bounds: quotarules.Bounds{End: quotarules.Forever, NextEnd: quotarules.Forever},
		})
	}
	return quotas
}

// exerciseSpending consumes an amount, or reserves an estimate and settles the amount later.
func (s *Sim) exerciseSpending(client int, next func()) {
	all := &s.clients.customers
	if len(*all) == 0 || (*all)[len(*all)-1].calls == callsPerCustomer {
		*all = append(*all, &customer{name: fmt.Sprint("customer-", len(*all))})
	}
	c, amount := (*all)[len(*all)-1], s.rng.Int64N(tierLimit)
	c.calls++
	req := quotarules.Request{Action: quotarules.Consume, Quotas: c.quotas(amount), Zone: "UTC", IsDefaultZone: true}
	if s.chance(50) {
		op := req.Op(quotaTenant, storetest.QuotaRoom)
		op.Options.ID = s.newRequestID()
		s.spend(client, c, op, amount, next)
		return
	}
	req.Version, req.Action, req.ReservationID = store.PlanVersion, quotarules.Reserve, fmt.Sprint(c.name, "/", c.calls)
	req.Quotas, req.TTLMs = c.quotas(s.rng.Int64N(2*tierLimit)), s.between(time.Millisecond, quotaPeriod).Milliseconds()
	settle := req
	settle.Version, settle.Action = store.FirstVersion, quotarules.Settle
	settle.Quotas, settle.DefaultAmount = nil, new(quipu.Int(amount))
	if s.chance(50) { // the customer may get further tiers during the job
		req.Quotas = req.Quotas[:1+s.rng.IntN(spendingTiers)]
		settle.Version, settle.Quotas = store.PlanVersion, c.quotas(0)
		for i := range settle.Quotas {
			settle.Quotas[i].HasLimit = true
		}
	}
	s.reserve(client, req, func() { // without a reservation, the settlement must bill nothing
		next()
		s.after(s.between(0, time.Second), func() {
			if !s.clients.stopping {
				s.spend(client, c, settle.Op(quotaTenant, storetest.QuotaRoom), amount, func() {})
			}
		})
	})
}

// reserve sends a reservation. Like package quota, it falls back to the old encoding until the upgrade is finished.
func (s *Sim) reserve(client int, req quotarules.Request, done func()) {
	r := &request{sim: s, client: client, ops: []store.Op{req.Op(quotaTenant, storetest.QuotaRoom)}}
	s.startRequest(r, func(results []store.Result) {
		switch code := results[0].Code; {
		case code == quipu.CodeUpgradeUnfinished && req.Version == store.PlanVersion:
			req.Version = store.FirstVersion
			s.reserve(client, req, done)
		case code == quipu.CodeUpgradeUnfinished, code == quipu.CodeInvalid:
			s.fail("reservation %+v: got %v", req, code)
		default:
			done()
		}
	})
}

// spend sends a consume or a settlement together with its bill. Some attempts are rolled back, and some are repeated.
func (s *Sim) spend(client int, c *customer, op store.Op, amount int64, done func()) {
	bill := store.Op{Kind: store.OpAdd, Tenant: quotaTenant, Name: c.name, Value: quipu.Int(amount)}
	wrongKind := store.Op{Kind: store.OpAddItem, Tenant: quotaTenant, Name: c.name, Member: "i"}
	var applied, maybeApplied bool
	var send func()
	send = func() {
		r := &request{sim: s, client: client, ops: []store.Op{op, bill}, hasIDs: !op.ID().IsZero()}
		if s.chance(15) {
			r.ops = append(r.ops, wrongKind)
		}
		r.groups = []store.Group{{Count: len(r.ops), AllOrNothing: true}}
		s.startRequest(r, func(results []store.Result) {
			code := results[0].Code
			applied, maybeApplied = applied || code == quipu.CodeOK, maybeApplied || r.maybeApplied
			reply, _ := quotarules.DecodeReply(results[0].Reply)
			if _, err := usedInOrder(reply.Periods); err != nil || code == store.CodeDeferred || code == quipu.CodeInvalid {
				s.fail("%s: got %v with %+v: %v", c.name, code, reply, err)
			}
			switch {
			case code == quipu.CodeUpgradeUnfinished && !s.clients.stopping:
				s.after(s.between(0, time.Second), send)
				return
			case s.chance(30):
				send()
				return
			case applied:
				c.acknowledged += amount
			case maybeApplied:
				c.unknown += amount
			}
			done()
		})
	}
	send()
}

// usedInOrder returns the total usage of a customer's tiers, and an error unless they have paid in order.
func usedInOrder(tiers []quotarules.Status) (total int64, err error) {
	for i, tier := range tiers {
		used := tier.Used.Floor()
		if used > 0 && total != int64(i)*tierLimit {
			return 0, fmt.Errorf("tier %d has paid %d while the earlier ones have paid %d, want %d",
				i+1, used, total, i*tierLimit)
		}
		total += used
	}
	return total, nil
}

// checkSpending returns an error unless the node's replica has billed each customer for exactly what it has used.
func (n *node) checkSpending(customers []*customer) error {
	reader, _ := n.proc.store.Stale()
	r := &quotaReplica{reader: reader}
	for _, c := range customers {
		bill := r.read(store.OpGet, c.name)
		view := quotarules.NewView(r, bill.Now)
		var tiers []quotarules.Status
		for _, q := range c.quotas(0) {
			tiers = append(tiers, view.Current(&q))
		}
		used, err := usedInOrder(tiers)
		if err := errors.Join(r.err, err); err != nil {
			return fmt.Errorf("%s on %s: %w", c.name, n.name, err)
		}
		if billed := bill.Value.Floor(); billed != used || used < c.acknowledged || used > c.acknowledged+c.unknown {
			return fmt.Errorf("%s on %s has %d used and %d billed, want the same amount, from %d to %d",
				c.name, n.name, used, billed, c.acknowledged, c.acknowledged+c.unknown)
		}
	}
	return nil
}
