package ledger

import (
	"fmt"

	"github.com/quipudb/quipu/internal/store"
)

// addItems returns operations that add the items from first up to end to a set, in an order that is not sorted.
func addItems(set string, first, end int) (ops []store.Op) {
	for i := first; i < end; i++ {
		ops = append(ops, itemOp(store.KindAddItem, set, fmt.Sprint(i)))
	}
	return ops
}
