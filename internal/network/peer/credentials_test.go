package peer

import (
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/internal/reload"
	"github.com/quipudb/quipu/internal/testutil/testcert"
)

func TestInvalidCredentials(t *testing.T) {
	ca := testcert.NewAuthority(t)
	cert, key := ca.Issue(t)
	expiredCert, expiredKey := ca.Issue(t, func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) })
	errorOf := func(_ *Credentials, err error) error { return err }
	load := func(ca, cert, key []byte) error {
		paths := writeFiles(t, ca, cert, key)
		return errorOf(LoadCertificates(paths[0], paths[1], paths[2]))
	}
	const short = "0123456789abcde"
	for _, c := range []struct {
		name string
		err  error
		want string
	}{
		{"short secret", errorOf(SecretCredentials(short)), "15 bytes"},
		{"blank secret file", errorOf(LoadSecret(writeFiles(t, []byte(strings.Repeat("\n", 20)))[0])), "0 bytes"},
		{"empty CA", load(nil, cert, key), "is empty"},
		{"empty certificate and key", load(ca.PEM, nil, nil), "is empty"},
		{"invalid CA", load([]byte("x"), cert, key), "no PEM certificate"},
		{"mismatched key", load(ca.PEM, cert, expiredKey), "private key"},
		{"expired", load(ca.PEM, expiredCert, expiredKey), "expired"},
	} {
		if c.err == nil || !strings.Contains(c.err.Error(), c.want) || strings.Contains(c.err.Error(), short) {
			t.Errorf("%s: got %v, want an error with %q and without the secret", c.name, c.err, c.want)
		}
	}
}

// TestDerivedKeyIsStable guards rolling upgrades: every release must derive the same CA key. The seed
// was computed with Python's hashlib.pbkdf2_hmac.
func TestDerivedKeyIsStable(t *testing.T) {
	seed, _ := hex.DecodeString("350dc34f852f28988c00fd6ec54e462ad6af9aba3152926c49c84346c7a0e77d")
	leaf := testSecret().identity().config.Certificates[0].Leaf
	if !ed25519.Verify(ed25519.NewKeyFromSeed(seed).Public().(ed25519.PublicKey), leaf.RawTBSCertificate, leaf.Signature) {
		t.Error("the certificate is not signed by the expected CA key")
	}
}

// TestSecretIgnoresClock checks that certificates that were issued at different times work when the
// clock is decades behind or centuries ahead.
func TestSecretIgnoresClock(t *testing.T) {
	present := testSecret().identity()
	synctest.Test(t, func(t *testing.T) { // the clock starts in the year 2000
		past := mustDerive(testSecretText).identity()
		connectPipe(t, past, present)
		time.Sleep(200 * 365 * 24 * time.Hour)
		connectPipe(t, present, past)
	})
}

// connectPipe returns both ends of an authenticated in-memory connection.
func connectPipe(t *testing.T, dialerID, listenerID *identity) (dialer, listener *session) {
	t.Helper()
	a, b := net.Pipe()
	t.Cleanup(func() { a.Close(); b.Close() })
	listenErr := make(chan error, 1)
	go func() {
		var err error
		if listener, err = listenerID.listenerHandshake(b); err == nil {
			err = listener.write(kindAccepted, nil)
		}
		listenErr <- err
	}()
	a.SetDeadline(time.Now().Add(time.Minute)) // a pipe is unbuffered, so an alert can block both sides
	b.SetDeadline(time.Now().Add(time.Minute))
	dialer, err := dialerID.dialerHandshake(a, "127.0.0.1")
	if err := errors.Join(err, <-listenErr); err != nil {
		t.Fatal(err)
	}
	return dialer, listener
}

// TestReload checks that changed files apply to new connections in both directions, that open
// connections continue, and that an invalid file changes nothing.
func TestReload(t *testing.T) {
	t.Run("certificates", func(t *testing.T) {
		oldCA, newCA := testcert.NewAuthority(t), testcert.NewAuthority(t)
		cert, key := oldCA.Issue(t)
		paths := writeFiles(t, oldCA.PEM, cert, key)
		cert, key = newCA.Issue(t)
		testReload(t, configFromFiles(t, paths), configWithCert(t, oldCA), configWithCert(t, newCA),
			paths, newCA.PEM, cert, key)
	})
	t.Run("secret", func(t *testing.T) {
		paths := writeFiles(t, []byte(testSecretText+"\n"))
		c, err := LoadSecret(paths[0])
		if err != nil {
			t.Fatal(err)
		}
		testReload(t, Config{Credentials: c}, configWithSecret(), Config{Credentials: otherTestSecret()},
			paths, []byte(testSecretText+"!"))
	})
}

func testReload(t *testing.T, cfg, oldCfg, newCfg Config, paths []string, newContents ...[]byte) {
	watcher := reload.NewWatcher(slog.New(slog.DiscardHandler))
	cfg.Credentials.Watch(watcher)
	n, oldPeer, newPeer := listen(t, 1, cfg), listen(t, 2, oldCfg), listen(t, 3, newCfg)
	for _, n := range []*node{n, oldPeer, newPeer} {
		n.onCall = func(context.Context, []byte) ([]byte, error) { return nil, nil }
		n.serve()
	}
	check := func(stage string, other *node, want error) {
		t.Helper()
		_, outbound := n.Call(t.Context(), other.Addr(), nil)
		_, inbound := other.Call(t.Context(), n.Addr(), nil)
		if !errors.Is(outbound, want) || !errors.Is(inbound, want) {
			t.Errorf("%s: calls to and from node %d: got %v and %v, want %v", stage, other.id, outbound, inbound, want)
		}
	}
	connectAll(t, n, oldPeer)

	overwriteFiles(t, paths, []byte{})
	watcher.Reload()
	check("invalid file", oldPeer, nil)
	check("invalid file", newPeer, ErrMismatch)

	overwriteFiles(t, paths, newContents...)
	watcher.Reload()
	check("new files", oldPeer, ErrMismatch)
	check("new files", newPeer, nil)
	oldPeer.sendAndFlush(n.id, 0, "still connected")
	await(t, "a message on the old connection", n.inbox)
}
