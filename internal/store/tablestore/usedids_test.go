package tablestore

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestListedIDsAreCounted: what was done under an id that is listed is in its counter, also
// where the node that did it could not tell the others.
func TestListedIDsAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		own := db.Share()
		one, other := openWith(t, own, Config{Node: "n1", Deadline: time.Second}), open(t, db.Share(), "n2")
		do(t, one, add("n", 1))
		own.Fail(func(c memtable.Call) memtable.Fault {
			if c.Method == memtable.Write && c.Write.Key.Family == 'L' { // the announcement is logged
				return memtable.Lose
			}
			return memtable.None
		})
		keyed := add("n", 10)
		keyed.Options = &quipu.Options{ID: quipu.NewIDSource(nil).Next()}
		b, ended := submit(one, keyed)
		<-ended
		if b.Results[0].Code != quipu.CodeUnknown {
			t.Fatalf("answered %v", b.Results[0].Code)
		}
		listed := 0
		for cursor, more := "", true; more; {
			page, err := other.UsedIDs(t.Context(), cursor, 100)
			if err != nil {
				t.Fatal(err)
			}
			listed += len(page.IDs)
			cursor, more = page.Next, page.Next != ""
		}
		if v := value(t, other, "n"); listed != 1 || v != 11 {
			t.Errorf("%d ids are listed, and the counter is %d", listed, v)
		}
	})
}
