//go:build integration

package detection

import (
	"crypto/tls"
	"log/slog"
	"os"
	"testing"

	"github.com/quipudb/quipu/internal/lease"
	"github.com/quipudb/quipu/internal/network/faultproxy"
	"github.com/quipudb/quipu/internal/testutil/testcert"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

func TestMain(m *testing.M) { os.Exit(testserver.Main(m)) }

// TestTLS checks that etcd and ZooKeeper can be reached through a mutual TLS proxy with a client
// certificate, but not without one.
func TestTLS(t *testing.T) {
	ca := testcert.NewAuthority(t)
	certPEM, keyPEM := ca.Issue(t)
	cert, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		t.Fatal(err)
	}
	for _, backend := range []string{Etcd, ZooKeeper} {
		t.Run(backend, func(t *testing.T) {
			server := testserver.Shared(t, backend, 1)
			listener, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{
				Certificates: []tls.Certificate{cert}, ClientAuth: tls.RequireAnyClientCert, NextProtos: []string{"h2"},
			})
			if err != nil {
				t.Fatal(err)
			}
			proxy := faultproxy.New(listener, server.Endpoints[0], nil)
			defer proxy.Close()
			acquire := func(cfg Config) error {
				t.Helper()
				cfg.Backend, cfg.Endpoints = backend, []string{proxy.Addr()}
				if err := cfg.Validate(); err != nil {
					t.Fatal(err)
				}
				s, err := cfg.Open("tls", slog.New(slog.DiscardHandler))
				if err != nil {
					t.Fatal(err)
				}
				defer s.Close()
				for range 20 { // retry like lease.Hold, because an attempt can time out on a busy machine
					_, err = s.Acquire(t.Context(), lease.Holder{Node: "n", Incarnation: "i"}, 1)
					if err == nil || cfg.Certificate == nil {
						break
					}
				}
				return err
			}
			if err := acquire(Config{CA: ca.PEM, Certificate: certPEM, Key: keyPEM}); err != nil {
				t.Errorf("with certificates: %v", err)
			}
			if err := acquire(Config{CA: ca.PEM}); err == nil {
				t.Error("acquired a lease without a client certificate, want an error")
			}
		})
	}
}
