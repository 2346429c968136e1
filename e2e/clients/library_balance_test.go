//go:build integration

package clients

import (
	"fmt"
	"math/rand/v2"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
)

func balanceCall(plan ...driverQuota) driverCall { return driverCall{Method: "balance", Plan: plan} }

// balance checks known balances, and that reading one counts nothing.
func (s *libraryScenarios) balance(direct caller) {
	calls := driverQuota{Name: "calls", Step: "total", Limit: "2", Amount: "1"}
	allowance := driverQuota{Name: "allowance", Step: "total", Limit: "100", Tier: 1}
	credits := driverQuota{Name: "credits", Step: "total", Limit: "500", Tier: 2}
	plan := []driverQuota{calls, credits, allowance}
	c, proxy := direct.behindProxy()
	c.expectValues(balanceCall(plan...), "600")

	// The consume is charged to the allowance, so 60 of the hold move to the credits.
	c.apply(driverCall{Method: "reservePlan", ID: "job", Amount: "100", Plan: plan})
	c.expectValues(driverCall{Method: "consumePlan", Amount: "60", Plan: plan}, "0", "440", "0")
	proxy.inject(lostResponse, truncatedResponse)
	c.expectValues(balanceCall(plan...), "440") // although the rate limit is used up
	proxy.finish()
	c.expectCount("consume", "calls", 1)
	c.expectCount("consume", "allowance", 60)
	c.expectCount("consume", "credits", 0)

	for want, limits := range map[string][2]string{
		"0":                                      {"0", "0"},
		"0.3":                                    {"0.1", "0.2"},
		"1000000000000000000.000000000000000001": {"1000000000000000000", "0.000000000000000001"},
		largestInteger + ".999999999999999999":   {largestInteger, largestInteger},
	} {
		first := driverQuota{Name: "first", Step: "total", Limit: limits[0], Tier: 1}
		second := driverQuota{Name: "second", Step: "total", Limit: limits[1], Tier: 2}
		c.expectValues(balanceCall(first, second), want)
	}

	tieredCalls := calls
	tieredCalls.Tier = 3
	for _, bad := range [][]driverQuota{nil, {calls}, {credits, credits}, {credits, tieredCalls}} {
		c.expect(balanceCall(bad...), "not applied: invalid")
	}
}

// balanceOfRandomPlans checks that a consume admits the balance, and denies the next larger amount.
func (s *libraryScenarios) balanceOfRandomPlans(c caller) {
	seed := rand.Uint64()
	c.t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	amount := func(below int) string { return fmt.Sprint(float64(r.IntN(4*below)) / 4) }
	for customer := range 20 {
		name := func(suffix any) string { return fmt.Sprint(customer, "/", suffix) }
		plan := []driverQuota{{Name: name("calls"), Step: "total", Limit: "100", Amount: "1"}}
		for i := range 1 + r.IntN(5) {
			plan = append(plan, driverQuota{Name: name(i), Step: "total", Limit: amount(100), Tier: r.IntN(4)})
		}
		r.Shuffle(len(plan), func(i, j int) { plan[i], plan[j] = plan[j], plan[i] })

		for step := range r.IntN(7) { // any of these may be denied
			write := driverCall{Method: "reservePlan", ID: name(step), Amount: amount(30), Plan: plan}
			switch q := &plan[r.IntN(len(plan))]; r.IntN(6) {
			case 0, 1:
				c.call(write)
			case 2, 3:
				write.Method = "consumePlan"
				c.call(write)
			case 4: // a settlement may overuse the plan
				if c.call(write).Outcome == "applied" {
					write.Method, write.Amount = "settlePlan", amount(80)
					c.apply(write)
				}
			case 5: // a change of the plan
				if q.Amount == "" {
					q.Limit = amount(60)
				}
			}
		}

		reply := c.expect(balanceCall(plan...), "applied")
		balance, err := quipu.ParseDecimal(strings.Join(reply.Values, " "))
		if err != nil {
			c.errorf(balanceCall(plan...), "got %q: %v", reply.Values, err)
			return
		}
		tooMuch, _ := balance.Add(quipu.NewDecimal(0, 1))
		consume := driverCall{Method: "consumePlan", Amount: tooMuch.String(), Plan: plan}
		if got := c.call(consume).Outcome; !strings.HasPrefix(got, "denied") {
			c.errorf(consume, "got %q, although the balance is %v", got, balance)
		}
		consume.Amount = balance.String()
		c.apply(consume)
		c.expectValues(balanceCall(plan...), "0")
	}
}
