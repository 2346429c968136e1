package quotarules

import (
	"fmt"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// These checks run only if invariants.Enabled. They hold for any request and any stored values.

// checkFits checks that a quota has room for the share that a request is about to use or hold.
func checkFits(key string, share, room quipu.Decimal) {
	if share.Cmp(room) > 0 {
		panic(fmt.Sprintf("quota: invariant 1: quota %q admits %v, but has room for %v", key, share, room))
	}
}

// checkShares checks that the tiers together pay for exactly the amount. quota returns the tier and the share of each
// of n quotas.
func checkShares(amount quipu.Decimal, n int, quota func(i int) (tier int, share quipu.Decimal)) {
	shares := make(map[int]quipu.Decimal)
	var sum quipu.Decimal
	for i := range n {
		tier, share := quota(i)
		switch other, seen := shares[tier]; {
		case tier == 0:
		case !seen:
			shares[tier] = share
			sum = saturatingAdd(sum, share)
		case share != other:
			panic(fmt.Sprintf("quota: invariant 2: the quotas of one tier have the shares %v and %v", other, share))
		}
	}
	if len(shares) > 0 && sum != amount {
		panic(fmt.Sprintf("quota: invariant 2: the amount %v is split into %v", amount, shares))
	}
}

// checkWrites checks that no name gets two values. A transaction does not read its own writes, so the second value
// would undo the first.
func (t *transaction) checkWrites() {
	written := make(map[string]bool)
	for _, w := range t.writes {
		if written[w.Name] {
			panic(fmt.Sprintf("quota: invariant 3: one request writes %q twice", w.Name))
		}
		written[w.Name] = w.Value != ""
	}
}
