package peer

import (
	"crypto/x509"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/testcert"
)

// certified returns the settings of a node with a certificate of the authority, as edit has
// it.
func certified(t testing.TB, by *testcert.Authority, edit ...func(*x509.Certificate)) Config {
	t.Helper()
	cert, key := by.Issue(t, edit...)
	return Config{CA: by.PEM, Certificate: cert, Key: key}
}
