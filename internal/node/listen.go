package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"syscall"
	"time"

	"github.com/quipudb/quipu/internal/background"
)

const (
	resolveRetryInterval = 250 * time.Millisecond
	resolveLogInterval   = 10 * time.Second
)

// listen binds a TCP address, waiting for its host name if necessary.
func (n *Node) listen(ctx context.Context, addr string) (net.Listener, error) {
	return waitForOwnName(ctx, n.logger, addr, func() (net.Listener, error) {
		return new(net.ListenConfig).Listen(ctx, "tcp", addr)
	})
}

// waitUntilResolvable waits until the host in addr, an address of this node, resolves.
func (n *Node) waitUntilResolvable(ctx context.Context, addr string) error {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return err
	}
	_, err = waitForOwnName(ctx, n.logger, addr, func() ([]string, error) {
		return net.DefaultResolver.LookupHost(ctx, host)
	})
	return err
}

// waitForOwnName calls use until it no longer fails because of the host name in addr, or ctx is done.
// Orchestrators such as Kubernetes publish a node's name only after its process has started. Until
// then, the name is unknown or has the address of the node's previous host.
func waitForOwnName[T any](ctx context.Context, logger *slog.Logger, addr string, use func() (T, error)) (T, error) {
	var lastLog time.Time
	for {
		result, err := use()
		if !isNameError(addr, err) {
			return result, err
		}
		if ctx.Err() == nil && time.Since(lastLog) >= resolveLogInterval {
			logger.Warn("waiting for this node's host name to resolve", "addr", addr, "error", err)
			lastLog = time.Now()
		}
		if !background.Sleep(ctx, resolveRetryInterval) {
			return result, fmt.Errorf("%w: %w", ctx.Err(), err)
		}
	}
}

// isNameError reports whether err may disappear when the DNS record of the host in addr changes.
func isNameError(addr string, err error) bool {
	host, _, _ := net.SplitHostPort(addr)
	if host == "" || net.ParseIP(host) != nil {
		return false
	}
	if dns, ok := errors.AsType[*net.DNSError](err); ok {
		return !strings.HasPrefix(dns.Name, "tcp/") // an unknown port name is also a DNSError
	}
	return errors.Is(err, syscall.EADDRNOTAVAIL)
}
