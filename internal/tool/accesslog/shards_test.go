package accesslog

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/internal/testutil/memshards"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// TestBatchesFitShard imports logs whose lines all need new counters, so that every batch is as large as the
// importer allows. The shard loses the result of the first batch that writes.
func TestBatchesFitShard(t *testing.T) {
	for _, test := range []struct {
		name           string
		lines, padding int
		dated          bool
		fault          memstore.Fault
	}{
		{"short names", 8000, 0, false, memstore.NoFault},
		{"longest names", 1000, 495, false, memstore.FailBefore},
		{"longest names in new periods", 500, 495, true, memstore.NoFault},
	} {
		t.Run(test.name, func(t *testing.T) {
			pad := strings.Repeat("x", test.padding)
			var log bytes.Buffer
			for i := range test.lines {
				at := fmt.Sprint(i)
				if test.dated {
					at = time.Date(1980, time.Month(i), 1, 0, 0, 0, 0, time.UTC).Format(time.RFC3339)
				}
				fmt.Fprintf(&log, "c%d%s - - [%s] \"GET /%d%s HTTP/1.1\" %d 7 \"-\" \"agent\"\n", i, pad, at, i, pad, 100+i%500)
			}
			shards := memshards.New(t, nil)
			shards.Inject(1, memstore.NoFault, memstore.LoseResult, test.fault)
			c, err := client.New(client.Config{
				Servers: []string{startServerWithBackend(t, 0, shards)}, Tenant: pad + "t1", NoIDs: true,
			})
			if err != nil {
				t.Fatal(err)
			}
			defer c.CloseIdle()
			cfg, lines := Config{Client: c, Source: pad + "s"}, int64(test.lines)
			if _, err := ImportStream(t.Context(), cfg, "log", &log); err != nil {
				t.Fatal(err)
			}
			checkCounters(t, cfg, map[string]int64{"requests": lines, "bytes": 7 * lines, "status/200": lines / 500}, lines)
		})
	}
}
