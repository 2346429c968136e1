package cassandrastore

import (
	"fmt"
	"testing"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// TestSplit: when a request for many partitions has failed, each is asked for alone, for all
// the reads that wanted it.
func TestSplit(t *testing.T) {
	var reads []table.Read
	for i := range 2*together + 3 {
		reads = append(reads, table.Read{Key: table.Key{Family: 'x', ID: fmt.Sprint(i % 70)}, To: "z"})
	}
	asked := make([]int, len(reads))
	for _, g := range groups(reads) {
		for _, alone := range g.split() {
			if len(alone.keys) != 1 || len(alone.reads) != 1 || alone.span != g.span {
				t.Fatalf("%+v", alone)
			}
			for _, read := range alone.reads[string(alone.keys[0])] {
				asked[read]++
				if string(partition(reads[read].Key)) != string(alone.keys[0]) {
					t.Errorf("read %d is answered from %x", read, alone.keys[0])
				}
			}
		}
	}
	for read, n := range asked {
		if n != 1 {
			t.Errorf("read %d is asked %d times", read, n)
		}
	}
}
