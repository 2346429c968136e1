package harness

import (
	"context"
	"crypto/tls"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/internal/network/tlsconfig"
)

// A Target tells a client how to reach a server.
type Target struct {
	HTTP, RESP string       // addresses
	Token      string       // empty if none is needed
	Cert       *Certificate // nil without TLS
}

// A Certificate is a self-signed certificate for the loopback address.
type Certificate struct {
	File, KeyFile string
	client        *tls.Config
}

// NewCertificate creates a certificate with openssl.
func NewCertificate() *Certificate {
	dir := TempDir()
	c := &Certificate{File: filepath.Join(dir, "server.crt"), KeyFile: filepath.Join(dir, "server.key")}
	Run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=bench",
		"-addext", "subjectAltName=IP:127.0.0.1,DNS:localhost", "-keyout", c.KeyFile, "-out", c.File)
	c.client = Must(tlsconfig.Client(Must(os.ReadFile(c.File)), nil, nil))
	return c
}

// TLS returns the configuration for a client, or nil if the target does not use TLS.
func (t Target) TLS() *tls.Config {
	if t.Cert == nil {
		return nil
	}
	return t.Cert.client
}

// Redis returns a client that never retries, for setup and verification. If tenant is empty, it selects none.
// The caller must close the client.
func (t Target) Redis(tenant string) *redis.Client {
	options := &redis.Options{
		Addr: t.RESP, Password: t.Token, TLSConfig: t.TLS(), MaxRetries: -1, ReadTimeout: time.Minute,
	}
	if tenant != "" {
		options.OnConnect = func(ctx context.Context, c *redis.Conn) error { return c.Do(ctx, "SELECT", tenant).Err() }
	}
	return redis.NewClient(options)
}

// GoClient returns Quipu's Go client for a tenant. The caller must call its CloseIdle method.
func (t Target) GoClient(tenant string) *client.Client {
	return Must(client.New(client.Config{
		Servers: []string{t.HTTP}, Token: t.Token, TLS: t.TLS(), Tenant: tenant,
		Timeout: time.Minute, AttemptTimeout: time.Minute,
	}))
}

// Do sends one request on a new connection. See [HTTPConn.Do].
func (t Target) Do(method, path string, body []byte, header ...string) ([]byte, error) {
	c := t.DialHTTP()
	defer c.Close()
	return c.Do(method, path, body, header...)
}

// Ready returns nil if the target passes its readiness check.
func (t Target) Ready() error {
	_, err := t.Do(http.MethodGet, "/readyz", nil)
	return err
}
