package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/network/tlsconfig"
)

// security holds a server's token and certificate. The zero value has neither.
type security struct {
	token, authFile   string
	certFile, keyFile string // the certificate is self-signed
	tls               *tls.Config
}

// newSecurity creates the files in dir for suffixes such as "tokens+tls".
func newSecurity(ctx context.Context, dir, suffixes string) (s security, err error) {
	for suffix := range strings.SplitSeq(suffixes, "+") {
		switch suffix {
		case "":
		case "tokens":
			s.authFile = filepath.Join(dir, "tokens.json")
			os.Remove(s.authFile) // from an earlier run in the same directory
			s.token, err = auth.Create(s.authFile, auth.Token{Name: "bench", Permission: auth.Write, Tenants: []string{"default"}})
		case "tls":
			err = s.createCertificate(ctx, dir)
		default:
			err = fmt.Errorf("unknown suffix +%s: see -help", suffix)
		}
		if err != nil {
			return s, err
		}
	}
	return s, nil
}

func (s *security) createCertificate(ctx context.Context, dir string) error {
	s.certFile, s.keyFile = filepath.Join(dir, "server.crt"), filepath.Join(dir, "server.key")
	out, err := exec.CommandContext(ctx, "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
		"-subj", "/CN=bench", "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", s.keyFile, "-out", s.certFile).CombinedOutput()
	if err != nil {
		return fmt.Errorf("openssl: %w: %s", err, out)
	}
	cert, err := os.ReadFile(s.certFile)
	if err == nil {
		s.tls, err = tlsconfig.Client(cert, nil, nil)
	}
	return err
}

// quipuArgs returns the flags for quipu serve.
func (s *security) quipuArgs() (args []string) {
	if s.token != "" {
		args = append(args, "--auth-file", s.authFile)
	}
	if s.tls != nil {
		args = append(args, "--tls-cert", s.certFile, "--tls-key", s.keyFile)
	}
	return args
}

// redisArgs returns the flags for a redis-server on the given port.
func (s *security) redisArgs(port string) []string {
	args := []string{"--port", port}
	if s.tls != nil {
		args = []string{"--port", "0", "--tls-port", port, "--tls-auth-clients", "no", "--tls-cert-file", s.certFile, "--tls-key-file", s.keyFile}
	}
	if s.token != "" {
		args = append(args, "--requirepass", s.token)
	}
	return args
}

// benchmarkArgs returns the flags for redis-benchmark.
func (s *security) benchmarkArgs() (args []string) {
	if s.token != "" {
		args = append(args, "-a", s.token)
	}
	if s.tls != nil {
		args = append(args, "--tls", "--cacert", s.certFile)
	}
	return args
}
