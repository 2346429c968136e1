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

// growingLog simulates a log that is being written, by exposing only its first size bytes.
type growingLog struct {
	log  []byte
	size atomic.Int64
}

func (g *growingLog) ReadAt(p []byte, offset int64) (int, error) {
	return bytes.NewReader(g.log[:min(g.size.Load(), int64(len(g.log)))]).ReadAt(p, offset)
}

// TestTableStore checks that each line of a growing log is counted once in a table store. Three
// importers are repeatedly canceled and restarted, while HTTP requests are lost and database calls
// fail, time out or arrive late.
func TestTableStore(t *testing.T) {
	lines := 6_000
	if testing.Short() {
		lines = 1_500
	}
	for _, mode := range []tablestore.Mode{tablestore.Spread, tablestore.Strict} {
		t.Run(mode.String(), func(t *testing.T) {
			log, want, clients := generateLog(lines, 4)
			db := memtable.New()
			var configs []Config
			var conns []*memtable.Table
			for i := range 3 {
				conn := db.Share()
				s, err := tablestore.Open(t.Context(), conn, tablestore.Config{Node: fmt.Sprint("n", i), Deadline: 2 * time.Second})
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { s.Close() })
				if err := s.SetMode(t.Context(), quipu.DefaultTenant, mode); err != nil {
					t.Fatal(err)
				}
				cfg := newConfig(t, startServerWithStore(t, 0.1, s))
				cfg.MaxPaths = 50
				configs = append(configs, cfg)
				conns = append(conns, conn)
			}
			for _, conn := range conns {
				// Inject each kind of fault into 1 in 2,000 calls. Fault 0 means no fault.
				const calls, lastFault = 2000, 5
				conn.Fail(func(memtable.Call) memtable.Fault { return memtable.Fault(max(0, lastFault-rand.IntN(calls))) })
			}

			file := &growingLog{log: log}
			var wg sync.WaitGroup
			for _, cfg := range configs {
				wg.Go(func() {
					for {
						written := file.size.Add(int64(rand.IntN(len(log) / 60)))
						ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond+rand.N(400*time.Millisecond))
						_, err := importAt(ctx, cfg, file)
						timedOut := ctx.Err() != nil
						cancel()
						if err != nil && !timedOut {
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

			for _, conn := range conns {
				conn.DeliverAll()
				conn.Fail(nil)
			}
			checkCounters(t, configs[0], want, clients)
			if s := mustImport(t, configs[1], string(log), 0); s.Offset != int64(len(log)) {
				t.Errorf("reimport: got offset %d, want %d", s.Offset, len(log))
			}
		})
	}
}
