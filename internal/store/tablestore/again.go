package tablestore

import (
	"context"
	"errors"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// again calls f until it succeeds, refuses for good, or ctx ends. f may be repeated
// whatever became of it.
func again(ctx context.Context, f func() error) error {
	for try := 1; ; try++ {
		err := f()
		if final := (*quipu.Error)(nil); err == nil || errors.As(err, &final) || table.Pause(ctx, try) != nil {
			return err
		}
	}
}
