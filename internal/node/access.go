package node

import (
	"fmt"
	"net"
	"os"

	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/reload"
)

// Access configures which clients may use a node. The zero value allows only loopback addresses.
type Access struct {
	// AuthFile is the token file. If it is empty, every client is an administrator.
	AuthFile string
	// Insecure allows listening on other addresses than loopback without an AuthFile.
	Insecure bool
	// AllowedHosts lists further names that the HTTP Host header may have without an AuthFile.
	AllowedHosts []string
}

// readTokens reads the token file. It returns nil if there is none.
func (a *Access) readTokens() (*reload.Value[auth.Set], error) {
	if a.AuthFile == "" {
		return nil, nil
	}
	tokens, err := reload.New(func(contents [][]byte) (*auth.Set, error) { return auth.Parse(contents[0]) }, a.AuthFile)
	if err != nil {
		return nil, fmt.Errorf("auth-file: %w; see quipu token create --help", err)
	}
	return tokens, nil
}

// openGuard loads the token file and sets n.guard. Without a token file, it checks that the listeners may
// run without authentication. It uses their bound addresses, because a host name can resolve to anything.
func (n *Node) openGuard() error {
	cfg := auth.Config{Logger: n.logger}
	tokens, err := n.cfg.Access.readTokens()
	if err != nil {
		return configError{err}
	}
	if tokens != nil {
		if tokens.Load().Len() == 0 {
			n.logger.Warn("the token file has no tokens; all clients will be rejected", "file", n.cfg.Access.AuthFile)
		}
		n.files.Add("auth file", tokens)
		cfg.Tokens = tokens.Load
	}
	n.guard = auth.NewGuard(cfg)

	for _, l := range []struct {
		flag string
		addr net.Addr
	}{{"http", n.httpListener.Addr()}, {"resp", n.respListener.Addr()}} {
		switch {
		case n.guard.Enabled(), l.addr.(*net.TCPAddr).IP.IsLoopback():
		case n.cfg.Access.Insecure:
			n.logger.Warn("authentication is off; every client that can connect is an administrator", "address", l.addr.String())
		default:
			return configError{fmt.Errorf("%s: other machines can connect to %s, and every client would be an administrator: "+
				"create a token with quipu token create and set --auth-file, or set --insecure on a trusted network",
				l.flag, l.addr)}
		}
	}
	return nil
}

// allowedHosts returns the names that clients may use for a node without authentication.
func (c *Config) allowedHosts() []string {
	hostname, _ := os.Hostname() // an empty name matches nothing
	return append([]string{"localhost", hostname, c.HTTPAddr, c.Cluster.AdvertiseHTTP}, c.Access.AllowedHosts...)
}

// collectAccess reports rejected requests.
func (n *Node) collectAccess(emit emitFunc) {
	s := n.guard.Stats()
	emit("quipu_auth_failures_total", "Requests and logins with a missing, unknown or expired token.", counter,
		float64(s.Failures))
	emit("quipu_auth_denials_total", "Requests forbidden because of their permission, tenant, origin or host.", counter,
		float64(s.Denials))
}
