package node

import (
	"crypto/tls"
	"errors"
	"fmt"

	"github.com/quipudb/quipu/internal/network/tlsconfig"
	"github.com/quipudb/quipu/internal/reload"
)

// readCertificate reads the certificate for HTTP and RESP. It returns nil if there is none.
func (c *Config) readCertificate() (*reload.Value[tls.Certificate], error) {
	if c.TLSCertFile == "" && c.TLSKeyFile == "" {
		return nil, nil
	}
	if c.TLSCertFile == "" || c.TLSKeyFile == "" {
		return nil, errors.New("tls-cert, tls-key: set both or neither")
	}
	certificate, err := reload.New(func(contents [][]byte) (*tls.Certificate, error) {
		return tlsconfig.ParseKeyPair(contents[0], contents[1])
	}, c.TLSCertFile, c.TLSKeyFile)
	if err != nil {
		return nil, fmt.Errorf("tls-cert, tls-key: %w", err)
	}
	return certificate, nil
}

// loadCertificate sets n.tls if a certificate is configured. A reloaded certificate applies to new
// connections, and open connections are not interrupted.
func (n *Node) loadCertificate() error {
	certificate, err := n.cfg.readCertificate()
	if certificate == nil {
		return err
	}
	n.files.Add("TLS certificate", certificate)
	n.tls = tlsconfig.Server(certificate.Load)
	n.metrics.registry.MustRegister(collector(func(emit emitFunc) {
		emit("quipu_tls_certificate_expiry_timestamp_seconds", "Unix time at which the HTTP and RESP certificate expires.",
			gauge, float64(certificate.Load().Leaf.NotAfter.Unix()))
	}))
	return nil
}

// HTTPURL returns HTTPAddr as a URL, with the scheme https if the node uses TLS.
func (n *Node) HTTPURL() string {
	if n.tls != nil {
		return "https://" + n.HTTPAddr()
	}
	return "http://" + n.HTTPAddr()
}
