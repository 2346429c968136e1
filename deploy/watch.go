package deploy

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"sync"
	"syscall"
	"time"
)

// NGINXWatcher adds active health checks to NGINX. It excludes nodes that fail their readiness check,
// such as hung or partitioned nodes, by rewriting and reloading the configuration.
//
// It ignores nodes that refuse connections. NGINX skips those by itself, and every reload risks
// closing an idle connection just as a client sends a request on it.
type NGINXWatcher struct {
	Balancer Balancer
	// Path is the NGINX configuration file. It is overwritten at startup and after every change.
	Path string
	// Reload makes NGINX reload the file.
	Reload func(context.Context) error
	// TLS verifies the nodes if Balancer.TLS is set.
	TLS *tls.Config
	// Interval is the time between checks, and the timeout of each check. The default is 1s.
	Interval time.Duration
	Logger   *slog.Logger
}

// failureThreshold is the number of consecutive failed checks that excludes a node. It is high enough
// to outlast a leader election.
const failureThreshold = 5

// Run checks the nodes until ctx is done. It returns an error only if Balancer is invalid.
func (w *NGINXWatcher) Run(ctx context.Context) error {
	interval := cmp.Or(w.Interval, time.Second)
	client := &http.Client{Timeout: interval, Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: w.TLS}}
	b := w.Balancer
	failures := make([]int, len(b.Nodes)) // consecutive failed checks per node
	var activeConfig []byte
	errorLogged := false
	tick := time.NewTicker(interval)
	defer tick.Stop()

	for {
		var checks sync.WaitGroup
		for i, n := range b.Nodes {
			checks.Go(func() {
				err := checkReady(ctx, client, b.URL(n))
				if err == nil {
					failures[i] = 0
				} else if !errors.Is(err, syscall.ECONNREFUSED) {
					failures[i]++
				}
				if failures[i] == failureThreshold {
					w.Logger.Warn("excluding unready node", "node", n.Name, "error", err)
				}
			})
		}
		checks.Wait()
		if ctx.Err() != nil {
			return nil
		}

		b.Excluded = nil
		for i, n := range b.Nodes {
			if failures[i] >= failureThreshold {
				b.Excluded = append(b.Excluded, n.Name)
			}
		}
		var config bytes.Buffer
		if err := b.NGINX(&config); err != nil {
			return err
		}
		if !bytes.Equal(config.Bytes(), activeConfig) {
			if err := w.applyConfig(ctx, config.Bytes()); err == nil {
				activeConfig = config.Bytes()
				errorLogged = false
			} else if !errorLogged {
				errorLogged = true
				w.Logger.Error("NGINX configuration update failed; retrying", "error", err)
			}
		}

		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

// checkReady returns nil if the node's readiness check succeeds.
func checkReady(ctx context.Context, client *http.Client, baseURL string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, baseURL+"/readyz", nil)
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return errors.New(resp.Status)
	}
	return nil
}

// applyConfig atomically replaces the configuration file and reloads NGINX.
func (w *NGINXWatcher) applyConfig(ctx context.Context, config []byte) error {
	tempPath := w.Path + ".next"
	if err := os.WriteFile(tempPath, config, 0o644); err != nil {
		return err
	}
	if err := os.Rename(tempPath, w.Path); err != nil {
		return err
	}
	if err := w.Reload(ctx); err != nil {
		return fmt.Errorf("reload: %w", err)
	}
	return nil
}
