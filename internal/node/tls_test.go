package node

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/limit/budget"
	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/testutil/testcert"
)

func configWithTLS(t *testing.T, certFile, keyFile string) Config {
	return Config{
		NodeName: "n", DataDir: t.TempDir(), HTTPAddr: "127.0.0.1:0", RESPAddr: "127.0.0.1:0", SegmentBytes: 1 << 20,
		TLSCertFile: certFile, TLSKeyFile: keyFile,
	}
}

// getTLS returns the body of a response over TLS. It fails the test if the server accepts HTTP/2.
func getTLS(t *testing.T, ca *testcert.Authority, url string) string {
	t.Helper()
	client := http.Client{Transport: &http.Transport{TLSClientConfig: ca.ClientConfig(), ForceAttemptHTTP2: true}}
	defer client.CloseIdleConnections()
	resp, err := client.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.Proto != "HTTP/1.1" {
		t.Fatalf("GET %s: got %s, %v; want HTTP/1.1", url, resp.Proto, err)
	}
	return string(body)
}

// TestCertificateReload checks that both ports and the expiry metric follow the certificate files,
// that invalid files are ignored, and that open connections survive a rotation.
func TestCertificateReload(t *testing.T) {
	ca, dir := testcert.NewAuthority(t), t.TempDir()
	expiry := time.Now().Add(time.Hour).Truncate(time.Second)
	setExpiry := func(c *x509.Certificate) { c.NotAfter = expiry }
	files := ca.WriteFiles(t, dir, setExpiry)
	n, err := New(t.Context(), configWithTLS(t, files.Cert, files.Key))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop(context.Background())
	if err := n.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	checkExpiry := func() error {
		for _, addr := range []string{n.HTTPAddr(), n.RESPAddr()} {
			conn, err := tls.Dial("tcp", addr, ca.ClientConfig())
			if err != nil {
				return err
			}
			conn.Close()
			if got := conn.ConnectionState().PeerCertificates[0].NotAfter; !got.Equal(expiry) {
				return fmt.Errorf("%s: got a certificate that expires at %v, want %v", addr, got, expiry)
			}
		}
		want := fmt.Sprintf("quipu_tls_certificate_expiry_timestamp_seconds %g\n", float64(expiry.Unix()))
		if !strings.Contains(getTLS(t, ca, n.HTTPURL()+"/metrics"), want) {
			return fmt.Errorf("metrics lack %q", want)
		}
		return nil
	}
	open, err := tls.Dial("tcp", n.RESPAddr(), ca.ClientConfig())
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()

	otherCert, _ := ca.Issue(t, func(c *x509.Certificate) { c.NotAfter = expiry.Add(time.Minute) })
	for name, content := range map[string][]byte{
		"empty": nil, "half-written": otherCert[:len(otherCert)/2], "mismatched": otherCert,
	} {
		if err := os.WriteFile(files.Cert, content, 0o600); err != nil {
			t.Fatal(err)
		}
		n.ReloadFiles()
		if err := checkExpiry(); err != nil {
			t.Errorf("%s certificate: %v", name, err)
		}
	}

	expiry = expiry.Add(time.Hour)
	ca.WriteFiles(t, dir, setExpiry)
	poll.UntilNoError(t, "the new certificate", checkExpiry)
	io.WriteString(open, "PING\r\n")
	if reply, err := bufio.NewReader(open).ReadString('\n'); reply != "+PONG\r\n" {
		t.Errorf("PING on a connection from before the rotation: got %q, %v", reply, err)
	}
}

func TestInvalidCertificateConfig(t *testing.T) {
	ca := testcert.NewAuthority(t)
	files, other := ca.WriteFiles(t, t.TempDir()), ca.WriteFiles(t, t.TempDir())
	for _, pair := range [][2]string{
		{files.Cert, ""}, {"", files.Key}, {files.Cert, other.Key}, {files.Cert, files.Key + ".missing"},
	} {
		if _, err := New(t.Context(), configWithTLS(t, pair[0], pair[1])); !errors.Is(err, ErrConfig) {
			t.Errorf("files %q: got %v, want ErrConfig", pair, err)
		}
	}
}

func TestStartupServerTLS(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ca := testcert.NewAuthority(t)
	defer serveStartup(l, budget.New(budget.Config{}), ca.ServerConfig(t)).stop(l)
	if got := getTLS(t, ca, "https://"+l.Addr().String()+"/livez"); got != "ok\n" {
		t.Errorf("got %q, want ok", got)
	}
}
