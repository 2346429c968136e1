package peer

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/testcert"
)

const testSecretText = "a secret of 16 bytes or more"

// Tests share these credentials, because deriving a key is slow by design.
var (
	testSecret      = sync.OnceValue(func() *Credentials { return mustDerive(testSecretText) })
	otherTestSecret = sync.OnceValue(func() *Credentials { return mustDerive(testSecretText + "!") })
)

func mustDerive(secret string) *Credentials {
	c, err := SecretCredentials(secret)
	if err != nil {
		panic(err)
	}
	return c
}

func configWithSecret() Config { return Config{Credentials: testSecret()} }

// configWithCert returns a Config with a certificate issued by ca. The edit functions modify the
// certificate before it is signed.
func configWithCert(t testing.TB, ca *testcert.Authority, edit ...func(*x509.Certificate)) Config {
	t.Helper()
	cert, key := ca.Issue(t, edit...)
	return configFromFiles(t, writeFiles(t, ca.PEM, cert, key))
}

// configFromFiles returns a Config with the CA, certificate and key at the given paths.
func configFromFiles(t testing.TB, paths []string) Config {
	t.Helper()
	c, err := LoadCertificates(paths[0], paths[1], paths[2])
	if err != nil {
		t.Fatal(err)
	}
	return Config{Credentials: c}
}

// writeFiles writes temporary files and returns their paths.
func writeFiles(t testing.TB, contents ...[]byte) (paths []string) {
	t.Helper()
	dir := t.TempDir()
	for i := range contents {
		paths = append(paths, filepath.Join(dir, strconv.Itoa(i)))
	}
	overwriteFiles(t, paths, contents...)
	return paths
}

func overwriteFiles(t testing.TB, paths []string, contents ...[]byte) {
	t.Helper()
	for i, data := range contents {
		if err := os.WriteFile(paths[i], data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}
