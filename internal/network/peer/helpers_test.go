package peer

import (
	"crypto/x509"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/testcert"
)

// configWithCert returns a Config with a certificate issued by ca. The edit functions modify the
// certificate before it is signed.
func configWithCert(t testing.TB, ca *testcert.Authority, edit ...func(*x509.Certificate)) Config {
	t.Helper()
	cert, key := ca.Issue(t, edit...)
	return Config{CA: ca.PEM, Certificate: cert, Key: key}
}
