package e2e

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/testutil/testcert"
)

// certified has a node show a certificate of one authority, good for so long, and trust
// those that the other one signs.
func certified(t *testing.T, by *testcert.Authority, validFor time.Duration, trusted *testcert.Authority) []string {
	t.Helper()
	cert, key := by.Issue(t, func(c *x509.Certificate) { c.NotAfter = time.Now().Add(validFor) })
	flags, dir := []string(nil), t.TempDir()
	for flag, content := range map[string][]byte{"--peer-ca": trusted.PEM, "--peer-cert": cert, "--peer-key": key} {
		path := filepath.Join(dir, flag)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		flags = append(flags, flag, path)
	}
	return flags
}

// TestCertificateRefused: a node whose certificate, or lack of one, keeps it out of the
// cluster for good does not ask for ever: it ends, and says what is wrong.
func TestCertificateRefused(t *testing.T) {
	ca, other := testcert.NewAuthority(t), testcert.NewAuthority(t)
	member, addr := newServer(t), freeAddr(t)
	member.start(append(certified(t, ca, time.Hour, ca), "--peer", addr, "--join", addr, "--bootstrap")...)
	for _, row := range []struct {
		name   string
		flags  []string
		reason string
	}{
		{"its CA is another one", certified(t, other, time.Hour, ca), "the other side does not accept this node's certificate"},
		{"it trusts another CA", certified(t, ca, time.Hour, other), "this node does not accept the other side's certificate"},
		{"it has none", nil, "the other side uses TLS, this node does not"},
		{"it has expired", certified(t, ca, -time.Hour, ca), "peer certificate: it expired at"},
	} {
		t.Run(row.name, func(t *testing.T) {
			guest := newServer(t)
			guest.name = "guest"
			guest.mustRefuse(row.reason, append(row.flags, "--peer", freeAddr(t), "--join", addr)...)
		})
	}
	guest := newServer(t)
	guest.name = "guest"
	guest.start(append(certified(t, ca, time.Hour, ca), "--peer", freeAddr(t), "--join", addr)...)
}
