package node

import (
	"crypto/tls"
	"errors"
	"fmt"

	"github.com/quipudb/quipu/internal/network/tlsconfig"
	"github.com/quipudb/quipu/internal/reload"
)

// loadCertificate sets n.tls if a certificate is configured. A reloaded certificate applies to new
// connections, and open connections are not interrupted.
func (n *Node) loadCertificate() error {
	certFile, keyFile := n.cfg.TLSCertFile, n.cfg.TLSKeyFile
	if certFile == "" && keyFile == "" {
		return nil
	}
	if certFile == "" || keyFile == "" {
		return errors.New("tls-cert, tls-key: set both or neither")
	}
	certificate, err := reload.New(func(contents [][]byte) (*tls.Certificate, error) {
		return tlsconfig.ParseKeyPair(contents[0], contents[1])
	}, certFile, keyFile)
	if err != nil {
		return fmt.Errorf("tls-cert, tls-key: %w", err)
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
