package cli

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

func TestTenantLimitsFlag(t *testing.T) {
	for text, want := range map[string]tenantLimits{
		"1000":                    {"*": 1000},
		"a=5,b=unlimited,*=7":     {"a": 5, "b": 0, "*": 7},
		`a=b=5,c\,d=6,e f=010`:    {"a=b": 5, "c,d": 6, "e f": 10},
		"a=0":                     nil,
		"a=-1":                    nil,
		"a=1.5":                   nil,
		"a":                       nil,
		"=5":                      nil,
		"_node=5":                 nil,
		"a=5, b=6":                nil,
		"a=5,a=6":                 nil,
		"5,*=6":                   nil,
		"a=100000000000000000000": nil,
	} {
		var got tenantLimits
		if err := got.UnmarshalText([]byte(text)); (err != nil) != (want == nil) || err == nil && !maps.Equal(got, want) {
			t.Errorf("%s: got %v, %v; want %v", text, got, err, want)
		}
	}
	const file = "tenant-rate-limit:\n  a: 5\n  b,c: unlimited\n  '*': 7"
	expectSameFlags(t, file, nil, []string{"--tenant-rate-limit=a=5", `--tenant-rate-limit=b\,c=unlimited,7`})
	t.Setenv("QUIPU_TENANT_MAX_NAMES", "a=1,b=2")
	command, _ := parseServe(t, "", "--tenant-max-names=a=3")
	if got := selectedServe(command).TenantMaxNames; !maps.Equal(got, tenantLimits{"a": 3}) {
		t.Errorf("got %v, want the flag to replace the environment variable", got)
	}
}

// TestTenantLimits checks both limits on a real node, with the Go client and across a reload.
func TestTenantLimits(t *testing.T) {
	path := filepath.Join(t.TempDir(), "quipu.yaml")
	writeConfig(t, path, "tenant-max-names: {'*': 5}")
	n := startJSONNode(t, "--config "+path)
	n.expectPage("/readyz", "ready")
	reload := func(text string) {
		writeConfig(t, path, text)
		n.signal(syscall.SIGHUP)
		n.expect("configuration reloaded")
	}
	var retries atomic.Int64
	c, err := client.New(client.Config{
		Servers: []string{"http://" + n.http}, Tenant: "acme", Timeout: poll.Timeout, OnRetry: func(err error) {
			if errors.Is(err, quipu.ErrRateLimited) {
				retries.Add(1)
			}
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer c.CloseIdle()
	add := func(name string) client.Op { return client.Op{Kind: client.KindAdd, Name: name, Value: quipu.Int(1)} }

	var created atomic.Int64
	var wg sync.WaitGroup
	for i := range 20 {
		wg.Go(func() {
			if _, err := c.Do(t.Context(), add(fmt.Sprint("c", i))); err == nil {
				created.Add(1)
			} else if !errors.Is(err, quipu.ErrTooManyNames) ||
				!strings.Contains(err.Error(), `"acme" has reached its limit of 5 names`) {
				t.Errorf("got %v, want an error that names the tenant and the limit", err)
			}
		})
	}
	wg.Wait()
	if created.Load() != 5 {
		t.Errorf("created %d names, want 5", created.Load())
	}
	n.expectPage("/metrics", `quipu_tenant_limit_rejections_total{limit="names"} 15`)

	reload("tenant-max-names: {acme: 6}\ntenant-rate-limit: {acme: 1}")
	if _, err := c.Atomic(t.Context(), slices.Repeat([]client.Op{add("sixth")}, 5000)); err != nil {
		t.Fatalf("batch larger than the burst: %v", err)
	}
	wg.Go(func() {
		if r, err := c.Do(t.Context(), add("sixth")); err != nil || r.Value != quipu.Int(5001) {
			t.Errorf("add after the rate limit was removed: got %d, %v; want 5001", r.Value.Floor(), err)
		}
	})
	poll.Until(t, "the client to retry", func() bool { return retries.Load() > 0 })
	reload("")
	wg.Wait()
	n.expectPage("/metrics", fmt.Sprintf(`quipu_tenant_limit_rejections_total{limit="rate"} %d`, retries.Load()))
}
