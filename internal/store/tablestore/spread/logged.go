package spread

import (
	"log/slog"
	"math"
	"strconv"

	"github.com/quipudb/quipu/internal/store/tablestore/redo"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Logged returns a table in which the cells of counters are written to logs first, one for each
// life of r. It pays where a partition costs more than its cells do. All nodes must agree.
func Logged(t table.Table, r *registry.Registry, logger *slog.Logger) *redo.Table {
	return redo.New(t, redo.Config{
		Families: string(family),
		Owner:    func() string { return strconv.FormatUint(r.Self().Epoch, 10) },
		Ended: func(owner string) bool {
			epoch, err := strconv.ParseUint(owner, 10, 64)
			if err != nil {
				return false
			}
			// Where later ones are known the database has lost that this one began: it comes back as ended, if at all.
			lost := !r.Knows(epoch) && r.Next(epoch) < math.MaxUint64
			return lost || r.EndingOf(epoch) > 0
		},
		Logger: logger,
	})
}
