package format

import (
	"fmt"
	"time"

	"github.com/quipudb/quipu/internal/quotarules"
	"github.com/quipudb/quipu/internal/store"
)

// These are variables only so that tests can simulate other releases; see package nextrelease.
var (
	// MaxVersion is the highest ledger version that this build supports. See store.FirstVersion.
	MaxVersion uint64 = store.LatestVersion
	// RequiredVersion returns the version that introduced an operation.
	RequiredVersion = func(op *store.Op) uint64 {
		if op.Kind == store.OpQuota {
			return quotarules.RequiredVersion(op)
		}
		return store.FirstVersion
	}
)

// CheckVersion returns an error that matches store.ErrIncompatible if version is above MaxVersion. subject names what
// has that version, such as "the backup".
func CheckVersion(subject string, version uint64) error {
	if version <= MaxVersion {
		return nil
	}
	return fmt.Errorf("%w: %s has ledger version %d, but this release supports at most version %d; use a newer release",
		store.ErrIncompatible, subject, version, MaxVersion)
}

// CheckPeer returns an error that matches store.ErrIncompatible unless this build can run beside the named node, whose
// MaxVersion is given. Only consecutive releases can. Check only a node that is known to be running: a release may be
// skipped while all nodes are stopped.
func CheckPeer(node string, maxVersion uint64) error {
	if max(maxVersion, MaxVersion)-min(maxVersion, MaxVersion) <= 1 {
		return nil
	}
	return fmt.Errorf("%w: node %q supports ledger version %d, and cannot run beside a node that supports version %d; "+
		"stop all nodes before you skip a release, in an upgrade or a rollback",
		store.ErrIncompatible, node, maxVersion, MaxVersion)
}

// StoredVersion returns the ledger version in the value of the key kv.PrefixMeta. If this build cannot use that ledger,
// the error matches store.ErrIncompatible.
func StoredVersion(metadata []byte) (uint64, error) {
	var m Meta
	err := m.decode(metadata)
	return m.Version, err
}

// StoredTime returns the log time in the value of the key kv.PrefixMeta, or zero if it cannot be decoded.
func StoredTime(metadata []byte) time.Time {
	var m Meta
	if m.decode(metadata) != nil {
		return time.Time{}
	}
	return time.UnixMilli(m.Time).UTC()
}
