package ledger

import (
	"sync/atomic"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// The ledger version selects the rules that a log may use. An EntryVersion raises it once all members support the new
// version, so members that run different releases never apply an entry differently. A release that changes how entries
// are applied must raise MaxVersion, and keep the old rules for logs with a lower version.
//
// These are variables only so that package nextrelease can simulate such a release in tests.
var (
	// MaxVersion is the highest version that this build supports.
	MaxVersion uint64 = firstVersion
	// RequiredVersion returns the version that introduced an operation.
	RequiredVersion = func(*store.Op) uint64 { return firstVersion }
)

// firstVersion is the version of an empty ledger.
const firstVersion = 1

// supports reports whether a log with the given version may contain op.
func supports(version uint64, op *store.Op) bool {
	return version >= MaxVersion || version >= RequiredVersion(op)
}

// Version returns the ledger version in effect.
func (l *Ledger) Version() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.meta.version
}

// VersionGate keeps operations out of a log until the log's version supports them. The zero value is ready for use. It
// is safe for concurrent use.
type VersionGate struct {
	known atomic.Uint64 // a lower bound on the log's version, which never falls
}

// Allows reports whether the log is known to support all of ops. It never blocks.
func (g *VersionGate) Allows(ops []store.Op) bool {
	version := max(g.known.Load(), firstVersion)
	for i := 0; i < len(ops) && version < MaxVersion; i++ {
		if !supports(version, &ops[i]) {
			return false
		}
	}
	return true
}

// Check returns quipu.ErrNotReady unless the log supports all of ops. If that is not known yet,
// Check calls version, which returns the log's committed version or any lower number.
func (g *VersionGate) Check(ops []store.Op, version func() uint64) error {
	if known := g.known.Load(); !g.Allows(ops) {
		g.known.CompareAndSwap(known, max(known, version()))
	}
	if !g.Allows(ops) {
		return quipu.ErrNotReady
	}
	return nil
}
