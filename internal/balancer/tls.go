package balancer

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
)

// TLS configures a load balancer in front of nodes that use TLS.
//
// The load balancer terminates HTTP, because it must read a request to retry it, and opens its own TLS
// connections to the nodes. It never retries RESP, so RESP passes through still encrypted, and Redis
// clients verify the certificate of the node.
type TLS struct {
	// CertFile and KeyFile are the absolute paths of the PEM chain and key that HTTP clients see.
	CertFile, KeyFile string
	// CAFile is the absolute path of the PEM certificates that the nodes are verified against.
	CAFile string
	// ServerName is a DNS name for which every node's certificate is valid. One name covers all nodes,
	// because NGINX cannot verify a different name for each.
	ServerName string
}

func (t *TLS) validate() error {
	if t == nil {
		return nil
	}
	errs := []error{
		validatePath("tls-cert", t.CertFile), validatePath("tls-key", t.KeyFile), validatePath("tls-ca", t.CAFile),
		validateName("tls-server-name", t.ServerName),
	}
	if strings.Trim(t.ServerName, "0123456789.") == "" {
		errs = append(errs,
			fmt.Errorf("tls-server-name: %q is not a DNS name; load balancers cannot verify IP addresses", t.ServerName))
	}
	return errors.Join(errs...)
}

// validatePath rejects paths that are relative, or that would not be literal inside double quotes.
func validatePath(field, path string) error {
	if !filepath.IsAbs(path) || strings.ContainsAny(path, "\r\n\"\\$") {
		return fmt.Errorf("%s: %q must be an absolute path without quotes, backslashes or dollar signs", field, path)
	}
	return nil
}

// checkHAProxyKey returns an error unless HAProxy will find the key. HAProxy 2.6 has no setting for
// the path of a key: it reads the key from the certificate file, or from NAME.key next to NAME.crt.
func (t *TLS) checkHAProxyKey() error {
	if t == nil {
		return nil
	}
	if want := strings.TrimSuffix(t.CertFile, ".crt") + ".key"; t.KeyFile != want && t.KeyFile != t.CertFile {
		return fmt.Errorf("tls-key: HAProxy requires the key to be in %s or in the certificate file, not in %s",
			want, t.KeyFile)
	}
	return nil
}
