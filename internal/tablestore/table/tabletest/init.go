package tabletest

import (
	"strings"
	"sync"
	"testing"

	"github.com/quipudb/quipu/internal/tablestore/table"
)

// RunInit checks a driver's Init and Open. Both functions must use the same database, which must not be
// initialized yet. RunInit leaves it initialized, with two shards.
func RunInit(t *testing.T, initialize func(table.Layout) error, open func() (table.Table, error)) {
	_, err := open()
	WantError(t, "Open before Init", err, "run quipu store init")
	WantError(t, "Init with too many shards", initialize(table.Layout{Shards: table.MaxShards + 1}), "number of shards")

	// Of the concurrent calls, those succeed that request the stored cluster ID or none.
	ids := [][16]byte{{}, {3}, {3}, {5}}
	errs := make([]error, len(ids))
	var wg sync.WaitGroup
	for i, id := range ids {
		wg.Go(func() { errs[i] = initialize(table.Layout{Shards: 2, ClusterID: id}) })
	}
	wg.Wait()
	db, err := open()
	if err != nil {
		t.Fatalf("Open: %v; errors of Init: %v", err, errs)
	}
	defer db.Close()
	layout := db.Layout()
	if layout.Shards != 2 || layout.ClusterID == [16]byte{} {
		t.Errorf("Layout() = %+v, want 2 shards and a cluster ID", layout)
	}
	for i, id := range ids {
		if id != [16]byte{} && id != layout.ClusterID {
			WantError(t, "concurrent Init with another layout", errs[i], "quipu restore")
		} else if errs[i] != nil {
			t.Errorf("concurrent Init with cluster ID %x: %v", id, errs[i])
		}
	}
	if head, err := db.ReadHead(t.Context(), layout.Shards); err == nil {
		t.Errorf("the head of a shard that does not exist = %+v, want an error", head)
	}

	f := fixture{t, db, 1}
	fence := f.update(f.acquire(0, table.Token{1}, "owner", true), setSlot(0, "kept"), true)
	f.putBlob(f.blob(1), []byte("kept"))
	f.must(initialize(table.Layout{}))
	f.must(initialize(layout))
	WantError(t, "Init with more shards", initialize(table.Layout{Shards: 3}), "quipu restore")

	f.db, err = open()
	f.must(err)
	defer f.db.Close()
	if got := f.db.Layout(); got != layout {
		t.Errorf("Init changed the layout from %+v to %+v", layout, got)
	}
	f.wantHead(table.Head{Fence: fence, Owner: []byte("owner"), State: []byte("kept")})
	f.wantSlots(0, []byte("kept"))
	f.wantChunks(f.blob(1), 0, 1, []byte("kept"))
}

// WantError checks that the error of an action contains a text.
func WantError(t *testing.T, action string, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("%s: got error %v, want %q", action, err, text)
	}
}

// WantFindings checks that there is one finding for each text, in order, whose problem or remedy contains it.
func WantFindings(t *testing.T, situation string, found []table.Finding, texts ...string) {
	t.Helper()
	if len(found) != len(texts) {
		t.Errorf("%s: got findings %q, want %q", situation, found, texts)
		return
	}
	for i, finding := range found {
		WantError(t, situation, finding, texts[i])
		if finding.Remedy == "" {
			t.Errorf("%s: %q has no remedy", situation, finding.Problem)
		}
	}
}
