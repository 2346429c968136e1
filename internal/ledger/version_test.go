package ledger

import (
	"errors"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// TestNextVersion checks that neither a client nor a script can use an operation of the next release until the version
// has been raised, and that this release then rejects the state.
func TestNextVersion(t *testing.T) {
	current, required := MaxVersion, RequiredVersion
	defer func() { MaxVersion, RequiredVersion = current, required }()
	MaxVersion++
	RequiredVersion = func(o *store.Op) uint64 {
		if o.Name == "next" {
			return current + 1
		}
		return required(o)
	}

	old, next := op(store.OpAdd, "old", 1), op(store.OpAdd, "next", 1)
	cl := newCallLedger(t, procedures{"next": incrementThen(func(tx store.Tx) string { do(tx, next); return "" })})
	var gate VersionGate
	err := gate.Check([]store.Op{old, next}, cl.Version)
	if !errors.Is(err, quipu.ErrNotReady) || !gate.Allows([]store.Op{old}) {
		t.Errorf("before the upgrade: got %v, want only the new operation to be rejected", err)
	}
	cl.expect("not-ready", callOp("next"))

	cl.apply(&Entry{Index: cl.meta.index + 1, Type: EntryVersion, Version: MaxVersion})
	// A failed query does not close the gate.
	for _, version := range []func() uint64{cl.Version, func() uint64 { return 0 }} {
		if err := gate.Check([]store.Op{old, next}, version); err != nil {
			t.Errorf("after the upgrade: %v", err)
		}
	}
	if r := cl.expect("ok, ok", callOp("next"), op(store.OpGet, "n", 0)); r[1].Value != quipu.Int(1) {
		t.Errorf("got the value %v, want 1, because the rejected call must have no effect", r[1].Value)
	}

	cl.restart()
	MaxVersion = current
	if _, err := New(t.Context(), cl.memory, Options{}); !errors.Is(err, errVersion) {
		t.Errorf("after a downgrade: got %v, want %v", err, errVersion)
	}
}

// TestOtherFormats checks that a state or a log entry in another format is rejected, and not taken for a damaged one.
func TestOtherFormats(t *testing.T) {
	for _, offset := range []int{-1, 1} {
		state, entry := new(meta).encode(nil), AppendEntry(nil, &Entry{Type: EntryTime})
		state[0], entry[0] = byte(stateFormat+offset), byte(entryFormat+offset)
		for _, err := range []error{new(meta).decode(state), DecodeEntry(entry, new(Entry))} {
			if err == nil || errors.Is(err, ErrMalformed) || !strings.Contains(err.Error(), "use the release that wrote it") {
				t.Errorf("format %+d: got %v, want an error about the format", offset, err)
			}
		}
	}
}
