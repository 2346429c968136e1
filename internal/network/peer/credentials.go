package peer

import (
	"bytes"
	"crypto/ed25519"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/network/tlsconfig"
	"github.com/quipudb/quipu/internal/reload"
)

// Credentials authenticate a node to its peers, and its peers to the node. They are safe for concurrent
// use.
type Credentials struct {
	fixed *identity
	files *reload.Value[identity] // set instead of fixed if the credentials come from files
}

// SecretCredentials returns credentials that accept every node with the same secret. The secret must
// have at least 16 bytes. Deriving the key takes about 0.1 s of CPU time.
func SecretCredentials(secret string) (*Credentials, error) {
	id, err := identityFromSecret(secret)
	if err != nil {
		return nil, err
	}
	return &Credentials{fixed: id}, nil
}

// LoadSecret is like SecretCredentials, but reads the secret from a file. It ignores leading and
// trailing white space.
func LoadSecret(path string) (*Credentials, error) {
	return loadCredentials(func(files [][]byte) (*identity, error) {
		return identityFromSecret(string(bytes.TrimSpace(files[0])))
	}, path)
}

// LoadCertificates returns credentials from PEM files. Use a CA dedicated to the cluster, because any
// certificate that it signs grants access. The certificate must allow both client and server
// authentication, and must name the address that peers dial.
func LoadCertificates(caPath, certPath, keyPath string) (*Credentials, error) {
	return loadCredentials(func(files [][]byte) (*identity, error) {
		return identityFromPEM(files[0], files[1], files[2])
	}, caPath, certPath, keyPath)
}

func loadCredentials(parse func([][]byte) (*identity, error), paths ...string) (*Credentials, error) {
	files, err := reload.New(parse, paths...)
	if err != nil {
		return nil, err
	}
	return &Credentials{files: files}, nil
}

// Watch makes w reload the files that the credentials came from, if there are any. A change applies to
// new connections only. c may be nil.
func (c *Credentials) Watch(w *reload.Watcher) {
	if c != nil && c.files != nil {
		w.Add("peer credentials", c.files)
	}
}

// identity returns the current version of the credentials. c may be nil.
func (c *Credentials) identity() *identity {
	switch {
	case c == nil:
		return anonymousIdentity()
	case c.files != nil:
		return c.files.Load()
	}
	return c.fixed
}

// identity is one version of a node's credentials. It is immutable.
type identity struct {
	// config serves both sides of a connection.
	config *tls.Config
	// derivedCA is caNameSecret or caNameAnonymous, or empty if the operator supplied the certificates.
	derivedCA string
}

func newIdentity(cert tls.Certificate, roots *x509.CertPool) *identity {
	return &identity{config: &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{protocolName},
		Certificates: []tls.Certificate{cert}, RootCAs: roots,
		ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: roots,
		// A resumed session would outlive the credentials that authenticated it.
		SessionTicketsDisabled: true,
		// Small initial records help browsers, but here they only add overhead.
		DynamicRecordSizingDisabled: true,
	}}
}

func identityFromPEM(ca, cert, key []byte) (*identity, error) {
	if len(ca) == 0 || len(cert) == 0 || len(key) == 0 { // tlsconfig would treat the file as not configured
		return nil, errors.New("peer CA, certificate or key file is empty")
	}
	parsed, err := tlsconfig.Client(ca, cert, key)
	if err != nil {
		return nil, fmt.Errorf("peer TLS: %w", err)
	}
	if expiry := parsed.Certificates[0].Leaf.NotAfter; time.Now().After(expiry) {
		return nil, fmt.Errorf("peer certificate expired at %s", expiry.Format(time.RFC3339))
	}
	return newIdentity(parsed.Certificates[0], parsed.RootCAs), nil
}

// Nodes must agree on these values to connect, so they are part of the protocol.
const (
	// A listener shows its certificate to any client, which can then test guesses of the secret offline.
	// PBKDF2 (RFC 8018) makes each guess expensive. The number of iterations is the one that the OWASP
	// Password Storage Cheat Sheet recommends for HMAC-SHA-256. The salt is fixed, because the secret is
	// all that a new node knows about its cluster.
	kdfIterations = 600_000
	kdfSalt       = "quipu peer CA"

	// The name of a derived CA shows whether the node has a secret, which makes error messages precise.
	caNameSecret    = "Quipu peer CA (shared secret)"
	caNameAnonymous = "Quipu peer CA (no secret)"
	// derivedHostName is the name in every certificate from a derived CA. The real address would add
	// nothing, because a node that has the CA key can issue any name.
	derivedHostName = "quipu-peer"
)

const minSecretBytes = 16

func identityFromSecret(secret string) (*identity, error) {
	if len(secret) < minSecretBytes {
		return nil, fmt.Errorf("peer secret has %d bytes, the minimum is %d: generate one with openssl rand -hex 32",
			len(secret), minSecretBytes)
	}
	seed, err := pbkdf2.Key(sha256.New, secret, []byte(kdfSalt), kdfIterations, ed25519.SeedSize)
	if err != nil {
		return nil, fmt.Errorf("derive peer CA key: %w", err)
	}
	return deriveIdentity(caNameSecret, seed)
}

// anonymousIdentity is the identity of a node without credentials. Its CA key is public, so it
// authenticates nothing. It exists so that such nodes use the same protocol as all others.
var anonymousIdentity = sync.OnceValue(func() *identity {
	id, err := deriveIdentity(caNameAnonymous, make([]byte, ed25519.SeedSize))
	if err != nil {
		panic(err) // unreachable: the inputs are constant
	}
	return id
})

// deriveIdentity creates the CA whose key has the given seed, and issues a certificate for a new key.
//
// The certificates are valid at one fixed time, and are verified at that time. Nodes therefore connect
// even if their clocks are wrong. Expiry would add nothing, because the CA key does not expire.
func deriveIdentity(caName string, seed []byte) (*identity, error) {
	epoch := time.Unix(0, 0)
	caKey := ed25519.NewKeyFromSeed(seed)
	ca := &x509.Certificate{
		Subject: pkix.Name{CommonName: caName}, NotBefore: epoch, NotAfter: epoch,
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	ca, err := createCertificate(ca, caKey, ca, caKey)
	if err != nil {
		return nil, err
	}
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	leaf, err := createCertificate(&x509.Certificate{
		DNSNames: []string{derivedHostName}, NotBefore: epoch, NotAfter: epoch, KeyUsage: x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}, key, ca, caKey)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AddCert(ca)
	id := newIdentity(tls.Certificate{Certificate: [][]byte{leaf.Raw}, PrivateKey: key, Leaf: leaf}, roots)
	id.derivedCA = caName
	id.config.ServerName = derivedHostName
	id.config.Time = func() time.Time { return epoch }
	return id, nil
}

func createCertificate(
	template *x509.Certificate, key ed25519.PrivateKey, ca *x509.Certificate, caKey ed25519.PrivateKey,
) (*x509.Certificate, error) {
	der, err := x509.CreateCertificate(rand.Reader, template, ca, key.Public(), caKey)
	if err != nil {
		return nil, fmt.Errorf("issue peer certificate: %w", err)
	}
	return x509.ParseCertificate(der)
}
