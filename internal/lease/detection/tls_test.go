package detection

import (
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"os"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/lease"
	"github.com/quipudb/quipu/internal/testutil/testcert"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

func TestMain(m *testing.M) { os.Exit(testserver.Main(m)) }

// TestTLS: etcd and ZooKeeper behind a TLS that wants certificates are reached with
// them, and not without.
func TestTLS(t *testing.T) {
	ca := testcert.NewAuthority(t)
	public, private := ca.Issue(t)
	cert, err := tls.X509KeyPair(public, private)
	if err != nil {
		t.Fatal(err)
	}
	for _, by := range []string{Etcd, ZooKeeper} {
		t.Run(by, func(t *testing.T) {
			server := testserver.Shared(t, by, 1)
			front, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{cert}, ClientAuth: tls.RequireAnyClientCert, NextProtos: []string{"h2"}})
			if err != nil {
				t.Fatal(err)
			}
			defer front.Close()
			go passOn(front, server.Endpoints[0])
			take := func(cfg Config) error {
				t.Helper()
				cfg.By, cfg.Endpoints = by, []string{front.Addr().String()}
				if err := cfg.Validate(); err != nil {
					t.Fatal(err)
				}
				s, err := cfg.Open("tls", slog.New(slog.DiscardHandler))
				if err != nil {
					t.Fatal(err)
				}
				defer s.Close()
				for range 20 { // as lease.Hold does: the first attempt may meet a busy machine
					if _, err = s.Take(t.Context(), lease.Holder{Node: "n", Incarnation: "i"}, 1); err == nil || cfg.Certificate == nil {
						break
					}
				}
				return err
			}
			if err := take(Config{CA: ca.PEM, Certificate: public, Key: private}); err != nil {
				t.Errorf("with certificates: %v", err)
			}
			if err := take(Config{CA: ca.PEM}); err == nil {
				t.Error("a lease was taken without a certificate")
			}
		})
	}
}

// passOn passes connections on until the listener is closed.
func passOn(front net.Listener, server string) {
	for {
		client, err := front.Accept()
		if err != nil {
			return
		}
		go func() {
			defer client.Close()
			served, err := net.DialTimeout("tcp", server, time.Minute)
			if err != nil {
				return
			}
			defer served.Close()
			go io.Copy(served, client)
			io.Copy(client, served)
		}()
	}
}
