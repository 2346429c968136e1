package tablestore

import "fmt"

// Mode says how a tenant's counters are kept.
type Mode uint8

const (
	// Spread counters are sums: each node adds to a cell of its own, and nobody waits
	// for another. It is what a tenant is unless it was made strict.
	Spread Mode = iota
	// Strict counters are one cell, changed by conditional writes: linearizable, with
	// bounds, preconditions and expiry, and as fast as the database decides.
	Strict
)

// String returns "spread" or "strict", as it stands in the database too.
func (m Mode) String() string {
	if m == Strict {
		return "strict"
	}
	return "spread"
}

// ParseMode is the reverse of String.
func ParseMode(s string) (Mode, error) {
	switch s {
	case "spread":
		return Spread, nil
	case "strict":
		return Strict, nil
	default:
		return 0, fmt.Errorf("mode %q: it is spread or strict", s)
	}
}
