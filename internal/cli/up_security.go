package cli

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/supervisor"
)

// upSecurityFlags configure tokens and TLS for a local cluster.
type upSecurityFlags struct {
	AuthFile   string `help:"Require a token from this file; the supervisor needs one too." env:"QUIPU_AUTH_FILE" placeholder:"FILE"`
	tokenFlags `embed:"" envprefix:"QUIPU_"`
	balancerTLSFlags
}

// security validates the flags before any process starts. Otherwise the supervisor would be unable to
// read the membership, and the cluster would never be reported as ready.
func (f *upSecurityFlags) security() (s supervisor.Security, err error) {
	if s.TLS, err = f.files(); err != nil {
		return s, err
	}
	if s.TLS != nil {
		if s.ClientTLS, err = trustFor(s.TLS).tlsConfig(); err != nil {
			return s, err
		}
		if err := verifyKeyPair(s.TLS, s.ClientTLS); err != nil {
			return s, err
		}
	}
	if f.AuthFile == "" {
		return s, nil
	}
	if s.AuthFile, err = filepath.Abs(f.AuthFile); err != nil {
		return s, err
	}
	if s.Token, err = f.token(""); err != nil {
		return s, err
	}
	return s, checkSupervisorToken(f.AuthFile, s.Token)
}

// checkSupervisorToken returns an error unless the token file allows the token to monitor the nodes.
func checkSupervisorToken(authFile, token string) error {
	data, err := os.ReadFile(authFile)
	if err != nil {
		return fmt.Errorf("--auth-file: %w; see quipu token create --help", err)
	}
	tokens, err := auth.Parse(data)
	if err != nil {
		return fmt.Errorf("%s: %w", authFile, err)
	}
	caller := auth.NewGuard(auth.Config{Tokens: func() *auth.Set { return tokens }}).NewCaller("")
	if caller.Login(token) && caller.Check(auth.Monitor, "") == quipu.CodeOK {
		return nil
	}
	return errors.New("the supervisor needs " + auth.Monitor.Requirement() + ": pass it with --token-file or QUIPU_TOKEN. To create one:\n" +
		"  quipu token create supervisor --auth-file " + authFile + " --permission read --tenant " + quipu.NodeTenant + " >supervisor.token")
}

// ensurePeerSecret puts a random peer secret into the environment, which the nodes inherit, unless it already
// has peer credentials. Nodes with tokens require them.
func ensurePeerSecret() {
	if os.Getenv("QUIPU_PEER_SECRET")+os.Getenv("QUIPU_PEER_SECRET_FILE")+os.Getenv("QUIPU_PEER_CERT") == "" {
		os.Setenv("QUIPU_PEER_SECRET", rand.Text())
	}
}

// detachedSecurity returns the flags and the environment for a background quipu up. The token is in the
// environment, because other users can read a command line.
func detachedSecurity(s supervisor.Security) (args, env []string) {
	trust := trustFor(s.TLS)
	args = append(s.NodeArgs(), "--tls-ca="+trust.TLSCA, "--tls-server-name="+trust.TLSServerName, "--token-file=")
	return args, append(os.Environ(), "QUIPU_TOKEN="+s.Token)
}
