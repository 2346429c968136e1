package testcert

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"
)

// Files holds the paths of a CA certificate, and of a certificate and key that the CA issued.
type Files struct{ CA, Cert, Key string }

// WriteFiles issues a certificate, as Issue does, and writes it to dir. It overwrites earlier files.
func (a *Authority) WriteFiles(t testing.TB, dir string, edit ...func(*x509.Certificate)) Files {
	t.Helper()
	cert, key := a.Issue(t, edit...)
	f := Files{
		CA:   filepath.Join(dir, "ca.crt"),
		Cert: filepath.Join(dir, "server.crt"),
		Key:  filepath.Join(dir, "server.key"),
	}
	for path, content := range map[string][]byte{f.CA: a.PEM, f.Cert: cert, f.Key: key} {
		// Rename, so that a concurrent reader never sees a partial file.
		if err := os.WriteFile(path+".new", content, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(path+".new", path); err != nil {
			t.Fatal(err)
		}
	}
	return f
}

// ClientConfig returns a configuration that trusts only this CA.
func (a *Authority) ClientConfig() *tls.Config {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(a.PEM)
	return &tls.Config{RootCAs: roots}
}

// ServerConfig returns a configuration with a new certificate, which is issued as by Issue.
func (a *Authority) ServerConfig(t testing.TB, edit ...func(*x509.Certificate)) *tls.Config {
	t.Helper()
	pair, err := tls.X509KeyPair(a.Issue(t, edit...))
	if err != nil {
		t.Fatal(err)
	}
	return &tls.Config{Certificates: []tls.Certificate{pair}}
}
