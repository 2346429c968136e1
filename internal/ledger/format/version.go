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
