package cli

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/cli/flagparse"
	"github.com/quipudb/quipu/internal/network/tlsconfig"
	"github.com/quipudb/quipu/internal/tool/admin"
)

// trustFlags say how to verify a server's certificate.
type trustFlags struct {
	TLSCA         string `name:"tls-ca" help:"PEM CA that verifies the servers (default: system CAs)." env:"QUIPU_TLS_CA" placeholder:"FILE"`
	TLSServerName string `help:"Name in the servers' certificates (default: the host of each server)." env:"QUIPU_TLS_SERVER_NAME"`
}

// tlsConfig returns nil if neither flag is set.
func (f trustFlags) tlsConfig() (*tls.Config, error) {
	if f == (trustFlags{}) {
		return nil, nil
	}
	var files flagparse.CredentialReader
	config, err := tlsconfig.Client(files.Read(f.TLSCA), nil, nil)
	if files.Err != nil {
		return nil, files.Err
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", f.TLSCA, err)
	}
	config.ServerName = f.TLSServerName
	return config, nil
}

// tokenFlags supply an access token.
type tokenFlags struct {
	Token     string `help:"Access token; prefer the variable or the file." env:"QUIPU_TOKEN" placeholder:"TOKEN"`
	TokenFile string `help:"File containing the access token." env:"QUIPU_TOKEN_FILE" placeholder:"FILE"`
}

// token returns the token, or "" if there is none.
func (f *tokenFlags) token() (string, error) {
	token, path := f.Token, f.TokenFile
	if token != "" && path != "" {
		// A flag overrides the variable of the other flag, as it overrides its own.
		tokenInEnv, pathInEnv := token == os.Getenv("QUIPU_TOKEN"), path == os.Getenv("QUIPU_TOKEN_FILE")
		switch {
		case tokenInEnv == pathInEnv:
			return "", errors.New("use --token or --token-file, not both")
		case pathInEnv:
			path = ""
		}
	}
	if path == "" {
		return token, nil
	}
	return flagparse.ReadSecret("--token-file", path)
}

// credentialFlags are shared by all commands that contact a server.
type credentialFlags struct {
	tokenFlags
	trustFlags
}

// endpoint is a cluster that a command connects to.
type endpoint struct {
	credentialFlags
	servers []string
	// serverFlag is the flag that lists the servers.
	serverFlag string
}

// clientConfig returns a configuration with the servers and the credentials.
func (e endpoint) clientConfig() (client.Config, error) {
	token, tokenErr := e.token()
	tlsConfig, tlsErr := e.tlsConfig()
	if err := errors.Join(tokenErr, tlsErr); err != nil {
		return client.Config{}, &exitError{exitUsage, err}
	}
	return client.Config{Servers: e.servers, Token: token, TLS: tlsConfig}, nil
}

// newClient returns a client with the endpoint's servers and credentials, and config's other
// settings. Unlike client.New, it rejects an empty tenant or server list. An unset shell variable
// therefore cannot make a command such as erase act on a default.
func (e endpoint) newClient(config client.Config) (*client.Client, error) {
	if err := quipu.ValidateTenant(config.Tenant); err != nil {
		return nil, &exitError{exitUsage, err}
	}
	if len(e.servers) == 0 {
		return nil, usageErrorf("--%s is empty, must be host:port or a URL", e.serverFlag)
	}
	base, err := e.clientConfig()
	if err != nil {
		return nil, err
	}
	config.Servers, config.Token, config.TLS = base.Servers, base.Token, base.TLS
	cl, err := client.New(config)
	if err != nil {
		return nil, &exitError{exitUsage, err}
	}
	return cl, nil
}

// newClientPerServer returns a client for each of the endpoint's servers. It reads the credentials once.
func (e endpoint) newClientPerServer() (clients []*client.Client, err error) {
	if e.Token, err = e.token(); err != nil {
		return nil, &exitError{exitUsage, err}
	}
	e.TokenFile = ""
	all, err := e.newClient(client.Config{Tenant: quipu.DefaultTenant})
	if err != nil {
		return nil, err
	}
	for _, server := range all.Servers() {
		e.servers = []string{server}
		cl, err := e.newClient(client.Config{Tenant: quipu.DefaultTenant})
		if err != nil {
			return nil, err
		}
		clients = append(clients, cl)
	}
	return clients, nil
}

// explain adds a remedy to an error that was caused by the address, the token or the TLS settings. A
// connection failure gets the exit code exitNoServer, unless an earlier attempt may have been applied.
func (e endpoint) explain(err error) error {
	if err == nil {
		return nil
	}
	if remedy := e.remedy(admin.LastFailure(err)); remedy != "" {
		err = fmt.Errorf("%w\n%s", err, remedy)
	}
	if !errors.Is(err, client.ErrNoServer) {
		return err
	}
	if errors.Is(err, syscall.ECONNREFUSED) {
		err = fmt.Errorf("no server at %s; start one with quipu serve, check that a node is ready, or set --%s",
			strings.Join(e.servers, ", "), e.serverFlag)
	}
	return &exitError{exitNoServer, err}
}

func (e endpoint) remedy(err error) string {
	_, unknownCA := errors.AsType[x509.UnknownAuthorityError](err)
	_, wrongName := errors.AsType[x509.HostnameError](err)
	_, unverified := errors.AsType[*tls.CertificateVerificationError](err)
	switch {
	case admin.IsForeignRefusal(err):
		remedy := fmt.Sprintf("this response is not from Quipu: check --%s, and any proxy in between", e.serverFlag)
		return cmp.Or(e.tlsRemedy(), remedy)
	case errors.Is(err, quipu.ErrUnauthenticated) && e.tokenFlags == tokenFlags{}:
		return "pass a token in QUIPU_TOKEN or with --token-file"
	case errors.Is(err, quipu.ErrUnauthenticated):
		return "the token may be mistyped, expired or revoked; see quipu token list"
	case errors.Is(err, quipu.ErrForbidden) && e.tokenFlags != tokenFlags{}:
		return "check the token's permissions and tenants with quipu token list"
	case wrongName:
		return "connect by a name that is in the certificate, or pass that name with --tls-server-name"
	case unknownCA:
		return "pass the CA that issued the server's certificate with --tls-ca or QUIPU_TLS_CA"
	case unverified:
		return "check the server's certificate, this machine's clock and --tls-ca"
	case errors.Is(err, http.ErrSchemeMismatch):
		return "the server does not use TLS: use an http:// address, without --tls-ca"
	case errors.Is(err, client.ErrNoServer), wasInterrupted(err):
		return "" // do not wait for a hung server again
	case isUnknownRequest(err):
		return "the server is too old for this command: upgrade it, or use the quipu binary of its release"
	case errors.Is(err, quipu.ErrInvalid), errors.Is(err, quipu.ErrNotReady), errors.Is(err, quipu.ErrUnknown):
		return e.tlsRemedy()
	}
	return ""
}

// isUnknownRequest reports whether the server lacks a route, a parameter or a field. A command sends only those of its
// own release, so the server must be older. All releases use these words.
func isUnknownRequest(err error) bool {
	refusal, ok := errors.AsType[*quipu.Error](err)
	return ok && refusal.Code == quipu.CodeInvalid &&
		(refusal.Field == "path" && strings.HasPrefix(refusal.Message, "path was not found: no route for ") ||
			strings.HasPrefix(refusal.Message, refusal.Field+" is not a parameter of ") ||
			refusal.Message == refusal.Field+" is not a known field")
}

// tlsRemedy returns "" unless a server that is addressed with http requires TLS.
func (e endpoint) tlsRemedy() string {
	host := e.findTLSServer()
	if host == "" {
		return ""
	}
	return fmt.Sprintf("the server requires TLS: use --%s https://%s, and --tls-ca for a private CA", e.serverFlag, host)
}

// wasInterrupted reports whether a context ended the last attempt of a call, as opposed to the wait between attempts.
func wasInterrupted(err error) bool {
	if attempt, ok := errors.AsType[*quipu.Error](err); ok {
		err = attempt
	}
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
}

// findTLSServer returns the first server that is addressed with http but completes a TLS handshake, or
// "". The response to plain HTTP cannot show this, because HAProxy just closes the connection.
func (e endpoint) findTLSServer() (host string) {
	cl, err := e.newClient(client.Config{Tenant: quipu.DefaultTenant})
	if err != nil {
		return ""
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	dialer := tls.Dialer{Config: tlsconfig.Probe()}
	for _, server := range cl.Servers() {
		if u, err := url.Parse(server); err == nil && u.Scheme == "http" {
			if conn, err := dialer.DialContext(ctx, "tcp", u.Host); err == nil {
				conn.Close()
				return u.Host
			}
		}
	}
	return ""
}
