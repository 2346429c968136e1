package accesslog

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// growing is a log of which more is written all the time.
type growing struct {
	log  []byte
	size atomic.Int64
}

func (g *growing) ReadAt(p []byte, offset int64) (int, error) {
	return bytes.NewReader(g.log[:min(g.size.Load(), int64(len(g.log)))]).ReadAt(p, offset)
}

// TestInDatabase: importers of one log that grows, each stopped and begun anew many times,
// through nodes that count in a database: calls to it fail, are lost, lose their answers or come
// late, and so do requests to the nodes.
func TestInDatabase(t *testing.T) {
	for _, mode := range []tablestore.Mode{tablestore.Spread, tablestore.Strict} {
		t.Run(mode.String(), func(t *testing.T) {
			log, want, clients := generate(6_000, 4)
			db := memtable.New()
			var configs []Config
			var ways []*memtable.Table
			for i := range 3 {
				way := db.Share()
				s, err := tablestore.Open(t.Context(), way, tablestore.Config{Node: fmt.Sprint("n", i), Deadline: 2 * time.Second})
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { s.Close() })
				if err := s.SetMode(t.Context(), quipu.DefaultTenant, mode); err != nil {
					t.Fatal(err)
				}
				cfg := config(t, lossyOver(t, 0.1, s))
				cfg.MaxPaths = 50
				configs, ways = append(configs, cfg), append(ways, way)
			}
			for _, way := range ways {
				way.Fail(func(memtable.Call) memtable.Fault { return memtable.Fault(max(0, rand.IntN(2000)-1994)) })
			}
			grows := &growing{log: log}
			var wg sync.WaitGroup
			for _, cfg := range configs {
				wg.Go(func() {
					for {
						written := grows.size.Add(int64(rand.IntN(len(log) / 60)))
						ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond+rand.N(400*time.Millisecond))
						err, late := NewFile(cfg, grows).Run(ctx), ctx.Err() != nil
						cancel()
						if err != nil && !late {
							t.Errorf("at byte %d: %v", written, err)
							return
						}
						if err == nil && written >= int64(len(log)) {
							return
						}
					}
				})
			}
			wg.Wait()
			for _, way := range ways {
				way.DeliverAll()
				way.Fail(nil)
			}
			check(t, configs[0], want, clients)
			im := NewFile(configs[1], bytes.NewReader(log))
			if err := im.Run(t.Context()); err != nil || im.Total() != (Totals{}) || im.Offset() != int64(len(log)) {
				t.Fatalf("again: %+v, %d, %v", im.Total(), im.Offset(), err)
			}
		})
	}
}
