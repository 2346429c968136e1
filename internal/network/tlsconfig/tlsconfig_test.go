package tlsconfig

import (
	"crypto/tls"
	"crypto/x509"
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/testcert"
)

func TestClientDefaults(t *testing.T) {
	cfg, err := Client(nil, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	if cfg.RootCAs != nil || len(cfg.Certificates) != 0 || cfg.MinVersion != tls.VersionTLS12 {
		t.Errorf("got %+v, want system roots, no certificate and at least TLS 1.2", cfg)
	}
}

// TestClientTrust checks that the configuration holds the given certificate and trusts only the
// given CA.
func TestClientTrust(t *testing.T) {
	issuer, other := testcert.NewAuthority(t), testcert.NewAuthority(t)
	cert, key := issuer.Issue(t)
	for _, ca := range []*testcert.Authority{issuer, other} {
		cfg, err := Client(ca.PEM, cert, key)
		if err != nil {
			t.Fatal(err)
		}
		_, err = cfg.Certificates[0].Leaf.Verify(x509.VerifyOptions{Roots: cfg.RootCAs})
		if got, want := err == nil, ca == issuer; got != want {
			t.Errorf("certificate trusted: got %v (error: %v), want %v", got, err, want)
		}
	}
}

func TestClientErrors(t *testing.T) {
	ca := testcert.NewAuthority(t)
	cert, key := ca.Issue(t)
	_, otherKey := ca.Issue(t)
	cases := []struct {
		name          string
		ca, cert, key []byte
		want          string
	}{
		{"invalid CA", []byte("not PEM"), nil, nil, "no PEM certificate"},
		{"missing key", nil, cert, nil, "load certificate and key"},
		{"missing certificate", nil, nil, key, "load certificate and key"},
		{"mismatched key", nil, cert, otherKey, "load certificate and key"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			if _, err := Client(c.ca, c.cert, c.key); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want an error with %q", err, c.want)
			}
		})
	}
}
