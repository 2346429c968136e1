//go:build previous

package ledger

// MaxVersion is one less than in version.go, so that upgrade tests can build an older release.
const MaxVersion = 5
