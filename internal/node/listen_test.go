package node

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestWaitForOwnName(t *testing.T) {
	for _, c := range []struct {
		name, addr string
		err        error
		wantWait   bool
	}{
		{"unknown name", "a:7400", &net.DNSError{Name: "a", IsNotFound: true}, true},
		{"DNS server down", "a:7400", &net.DNSError{Name: "a", IsTimeout: true}, true},
		{"name of another host", "a:7400", syscall.EADDRNOTAVAIL, true},
		{"IP address of another host", "192.0.2.1:7400", syscall.EADDRNOTAVAIL, false},
		{"unknown port", "a:x", &net.DNSError{Name: "tcp/x", IsNotFound: true}, false},
		{"port in use", "a:7400", syscall.EADDRINUSE, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log strings.Builder
				ctx, cancel := context.WithTimeout(t.Context(), resolveLogInterval*3/2)
				defer cancel()
				start := time.Now()
				_, err := waitForOwnName(ctx, slog.New(slog.NewTextHandler(&log, nil)), c.addr, func() (int, error) {
					return 0, &net.OpError{Op: "listen", Err: c.err}
				})
				if !errors.Is(err, c.err) || errors.Is(err, context.DeadlineExceeded) != c.wantWait {
					t.Errorf("got %v after %v, want %v (waiting until the deadline: %v)", err, time.Since(start), c.err, c.wantWait)
				}
				if n := strings.Count(log.String(), "waiting for"); c.wantWait && n != 2 {
					t.Errorf("got %d warnings, want 2", n)
				}
			})
		})
	}
}
