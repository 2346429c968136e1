package tlsconfig

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
)

// ParseKeyPair parses a PEM certificate chain and its PEM key. Unlike tls.X509KeyPair, it rejects a
// chain with a truncated or corrupt certificate after the first, as in a file that is being written.
func ParseKeyPair(chain, key []byte) (*tls.Certificate, error) {
	pair, err := tls.X509KeyPair(chain, key)
	if err != nil {
		return nil, fmt.Errorf("load certificate and key: %w", err)
	}
	numBlocks, rest := 0, chain
	for block, next := pem.Decode(rest); block != nil; block, next = pem.Decode(rest) {
		numBlocks, rest = numBlocks+1, next
	}
	if numBlocks != bytes.Count(chain, []byte("-----BEGIN")) || bytes.HasPrefix(bytes.TrimSpace(rest), []byte("-")) {
		return nil, errors.New("certificate file contains an incomplete PEM block")
	}
	for i, der := range pair.Certificate {
		if _, err := x509.ParseCertificate(der); err != nil {
			return nil, fmt.Errorf("certificate %d of the chain: %w", i+1, err)
		}
	}
	return &pair, nil
}

// Server returns a server configuration for TLS 1.2 or later. It calls certificate for each
// handshake, possibly concurrently, so that the certificate can change without a restart.
func Server(certificate func() *tls.Certificate) *tls.Config {
	return &tls.Config{
		MinVersion:     tls.VersionTLS12,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return certificate(), nil },
	}
}

// Probe returns a client configuration that does not verify the server. It is only for health checks
// of a local process, which send no secret. With verification, an expired certificate would make a
// healthy process appear hung, and it would be restarted in a loop.
func Probe() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: true}
}
