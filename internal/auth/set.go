package auth

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
)

// Set is an immutable set of valid tokens. An empty Set rejects every secret.
type Set struct {
	tokens []Token
	// byHash is not a constant-time lookup. Its timing can reveal only hashes, which do not help to find
	// a secret.
	byHash map[[sha256.Size]byte]*entry
}

// entry is a token, prepared for lookups.
type entry struct {
	Token
	hash          [sha256.Size]byte
	level         int
	sortedTenants []string
	denialLog     logLimits
	frequentLog   logLimiter // see Caller.AuditFrequent
}

// NewSet validates tokens and returns them as a Set. Names and hashes must be unique.
func NewSet(tokens []Token) (*Set, error) {
	set := &Set{tokens: tokens, byHash: make(map[[sha256.Size]byte]*entry, len(tokens))}
	names := make(map[string]bool, len(tokens))
	for i, t := range tokens {
		if err := t.Validate(); err != nil {
			return nil, fmt.Errorf("token %d: %w", i+1, err)
		}
		if !hashPattern.MatchString(t.SHA256) {
			return nil, fmt.Errorf("token %d: sha256 must have 64 lowercase hexadecimal digits", i+1)
		}
		e := &entry{Token: t, level: t.Permission.level(), sortedTenants: slices.Sorted(slices.Values(t.Tenants))}
		_, _ = hex.Decode(e.hash[:], []byte(t.SHA256)) // already validated
		if names[t.Name] {
			return nil, fmt.Errorf("token %d: the name %q is already in use", i+1, t.Name)
		}
		if other := set.byHash[e.hash]; other != nil {
			return nil, fmt.Errorf("token %d: sha256 is the same as that of %q", i+1, other.Name)
		}
		names[t.Name], set.byHash[e.hash] = true, e
	}
	return set, nil
}

// Len returns the number of tokens, including expired tokens.
func (s *Set) Len() int { return len(s.byHash) }

func (e *entry) hasTenant(tenant string) bool {
	if e.AllTenants || e.Tenants[0] == tenant {
		return true
	}
	_, found := slices.BinarySearch(e.sortedTenants, tenant)
	return found
}
