package client

import (
	"context"
	"math"
	"slices"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/clients/go/transport"
)

// Balance returns the largest amount that [Client.Consume] would admit with the same plan, after all reservations.
// It leaves out the quotas that have their own Amount, such as rate limits, so it neither counts nor checks those.
//
// It consumes 0 of the others. It therefore needs a write token, creates those quotas, and stores their limits.
func (c *Client) Balance(ctx context.Context, plan []quipu.Quota) (quipu.Decimal, error) {
	// A quota with both an amount and a tier stays, so that the server rejects it.
	plan = slices.DeleteFunc(slices.Clone(plan), func(q quipu.Quota) bool { return q.Amount != nil && q.Tier == 0 })
	if len(plan) == 0 {
		return quipu.Decimal{}, quipu.Invalid("quotas", "must have a quota without its own amount")
	}
	consumption, err := c.Consume(ctx, plan, quipu.Decimal{})
	if err != nil {
		return quipu.Decimal{}, err
	}
	if len(consumption.Quotas) != len(plan) {
		return quipu.Decimal{}, &quipu.UnknownError{Cause: transport.ErrMalformed}
	}
	return balanceOf(plan, consumption.Quotas), nil
}

// balanceOf adds up the tiers. Each quota without a tier counts the whole amount, so it caps the result.
func balanceOf(plan []quipu.Quota, quotas []quipu.ConsumedQuota) quipu.Decimal {
	caps := []quipu.Decimal{quipu.NewDecimal(math.MaxInt64, quipu.FractionScale-1)} // the largest amount
	tiers := make(map[int]quipu.Decimal)
	for i, q := range plan {
		if q.Tier == 0 {
			caps = append(caps, quotas[i].Available)
		} else {
			tiers[q.Tier] = quotas[i].Available
		}
	}
	var sum quipu.Decimal
	fits := true
	for _, room := range tiers {
		if sum, fits = sum.Add(room); !fits {
			break
		}
	}
	if len(tiers) > 0 && fits {
		caps = append(caps, sum)
	}
	return slices.MinFunc(caps, quipu.Decimal.Cmp)
}
