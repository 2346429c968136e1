//go:build integration

package upgrade

import (
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// A tenant uses the features in rounds that count from 1. Its values follow from the number of rounds.
type tenant struct {
	name     string
	created  time.Time // the times in requests are relative to this, so that a retry has the same ones
	logFile  string
	features []feature
	rounds   int
	// remembered has the values that cannot be computed again, such as random IDs.
	remembered map[string]string
}

func emptyTenant(t *testing.T, name string) *tenant {
	return &tenant{
		name:       name,
		created:    time.Now().UTC().Truncate(time.Second),
		logFile:    filepath.Join(t.TempDir(), "access.log"),
		remembered: make(map[string]string),
	}
}

// newTenant sets up a tenant, and runs its first round.
func newTenant(c *client, name string, features []feature) *tenant {
	t := emptyTenant(c.t, name)
	t.features = features
	for _, feature := range t.features {
		if feature.setUp != nil {
			feature.setUp(t.visit(c, feature, "setup"))
		}
	}
	t.advance(c)
	t.read(c)
	return t
}

func (t *tenant) clone() *tenant {
	clone := *t
	clone.remembered = maps.Clone(t.remembered)
	return &clone
}

// resume continues the tenant's work, which another build may have left.
func (t *tenant) resume(c *client) {
	t.read(c) // before a write can repair or hide a difference
	for _, round := range slices.Compact([]int{1, t.rounds}) {
		t.retry(c, round)
	}
	t.advance(c)
	t.read(c)
}

// advance runs the next round.
func (t *tenant) advance(c *client) {
	for _, feature := range t.features {
		feature.write(t.visit(c, feature, fmt.Sprint("round ", t.rounds+1)), t.rounds+1)
	}
	t.rounds++
}

func (t *tenant) retry(c *client, round int) {
	for _, feature := range t.features {
		feature.write(t.visit(c, feature, fmt.Sprint("retry of round ", round)), round)
	}
}

func (t *tenant) read(c *client) {
	for _, feature := range t.features {
		feature.read(t.visit(c, feature, fmt.Sprint("read after round ", t.rounds)), t.rounds)
	}
}

func (t *tenant) visit(c *client, feature feature, step string) *visit {
	return &visit{tenant: t, client: c, description: fmt.Sprintf("%s: tenant %s, %s", feature.name, t.name, step)}
}

// A visit sends the requests of one feature for one tenant. It reports failures without ending the test, so any
// goroutine may use it.
type visit struct {
	*tenant
	client      *client
	description string
	failed      bool
}

// errorf reports the visit's first failure. Later ones usually follow from it.
func (v *visit) errorf(format string, args ...any) {
	v.client.t.Helper()
	if !v.failed {
		v.client.t.Errorf("%s: %s", v.description, fmt.Sprintf(format, args...))
	}
	v.failed = true
}

// untilAnswered calls attempt with the index of the client's next node until it succeeds. Once the test has failed, it
// gives up at once and in silence, so that a dead node does not bury the first failure.
func (v *visit) untilAnswered(attempt func(node int) error) {
	v.client.t.Helper()
	err := poll.Within(e2e.WaitTimeout, func() error {
		err := attempt(v.client.nextNode())
		if err != nil && v.client.t.Failed() {
			v.failed = true
			return nil
		}
		return err
	})
	if err != nil {
		v.errorf("no final answer: %v", err)
	}
}

// ago returns the time that was d before the tenant's creation, in the format of RFC 3339.
func (v *visit) ago(d time.Duration) string { return v.created.Add(-d).Format(time.RFC3339) }

// uuid returns a UUIDv7, which is always the same for one key.
func (v *visit) uuid(key string) string {
	if v.remembered[key] == "" {
		v.remembered[key] = e2e.NewUUID()
	}
	return v.remembered[key]
}

// send sends an HTTP request. Its first argument has the form "METHOD PATH" or "METHOD PATH REQUEST-ID". A path without
// a leading slash is relative to the tenant.
func (v *visit) send(request, body string) (r response) {
	v.client.t.Helper()
	words := strings.Fields(request)
	method, path := words[0], words[1]
	if !strings.HasPrefix(path, "/") {
		path = "/v1/tenants/" + v.name + "/" + path
	}
	header := http.Header{"Content-Type": {"application/json"}}
	if path == "/v1/metrics" {
		header.Set("X-Scope-OrgID", v.name)
	}
	if len(words) > 2 {
		header.Set("Idempotency-Key", words[2])
	}
	v.untilAnswered(func(node int) (err error) {
		r, err = v.client.http(node, method, path, header, body)
		return err
	})
	return r
}

// expect sends a request that must succeed, and compares the response's body with want by the rules of matchJSON.
func (v *visit) expect(request, body, want string) {
	v.client.t.Helper()
	if r := v.send(request, body); r.status != http.StatusOK || !matchJSON(r.body, want) {
		v.errorf("%s %s:\n got %d %s\nwant 200 %s", request, body, r.status, r.body, want)
	}
}

// expectError sends a request that must fail with an error code.
func (v *visit) expectError(request, body, code string) {
	v.client.t.Helper()
	if r := v.send(request, body); !matchJSON(r.body, fmt.Sprintf(`{"type": "urn:quipu:problem:%s"}`, code)) {
		v.errorf("%s %s:\n got %d %s\nwant the error %s", request, body, r.status, r.body, code)
	}
}

// get is expect for a GET request.
func (v *visit) get(path, want string) {
	v.client.t.Helper()
	v.expect("GET "+path, "", want)
}

// expectReply sends a Redis command to database 0, which all tenants of the drill share.
func (v *visit) expectReply(want any, args ...any) {
	v.client.t.Helper()
	var got string
	v.untilAnswered(func(node int) (err error) {
		got, err = v.client.command(node, args...)
		return err
	})
	if got != fmt.Sprint(want) {
		v.errorf("%v: got %s, want %v", args, got, want)
	}
}
