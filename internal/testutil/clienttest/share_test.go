package clienttest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/auth/authtest"
	"github.com/quipudb/quipu/internal/limit"
)

// sharingTest connects a client to the real API within a synctest bubble, so that it can decide
// which calls share a request.
type sharingTest struct {
	*testing.T
	client   *client.Client
	api      http.Handler
	hang     atomic.Bool                      // requests never reach the API
	next     atomic.Pointer[http.HandlerFunc] // handles the next request instead of the API
	requests atomic.Int64
}

// newSharingTest returns a test whose client may write to the tenant t, at the given rate if that is not 0.
func newSharingTest(t *testing.T, rate int64) *sharingTest {
	tokens, limits := authtest.New(t), new(limit.Tenants)
	limits.Set(limit.PerTenant{"t": rate}, nil)
	s := &sharingTest{T: t, api: newHandler(t, httpapi.Config{Auth: tokens.Guard, Limits: limits}, time.Now)}
	s.client = newClient(t, client.Config{
		Tenant: "t", Token: tokens.Secret("write-t"), HTTPClient: &http.Client{Transport: s},
	})
	return s
}

func (s *sharingTest) RoundTrip(r *http.Request) (*http.Response, error) {
	if s.hang.Load() {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	s.requests.Add(1)
	handler := s.api
	if next := s.next.Swap(nil); next != nil {
		handler = next
	}
	w, received := httptest.NewRecorder(), httptest.NewRequest(r.Method, r.URL.RequestURI(), r.Body)
	received.Header, received.ContentLength = r.Header, r.ContentLength
	handler.ServeHTTP(w, received)
	time.Sleep(10 * time.Millisecond) // the network
	return w.Result(), nil
}

type call func(context.Context, *client.Client) error

// together makes calls share one request, in order. It returns the code or the reason with which each ended.
func (s *sharingTest) together(calls ...call) string {
	var wg sync.WaitGroup
	hung, release := context.WithCancel(s.Context())
	s.hang.Store(true)
	for range 2 { // the client's limit of requests in flight
		wg.Go(func() { calls[0](hung, s.client) })
	}
	synctest.Wait()
	s.hang.Store(false)
	s.requests.Store(0)
	results := make([]string, len(calls))
	for i, call := range calls {
		wg.Go(func() { results[i] = describe(call(s.Context(), s.client)) })
		synctest.Wait()
	}
	release()
	wg.Wait()
	return strings.Join(results, " ")
}

func describe(err error) string {
	if err == nil {
		return "ok"
	}
	if e, ok := errors.AsType[*quipu.Error](err); ok {
		return e.Code.String()
	}
	return cmp.Or(rejection(err), err.Error())
}

// total returns the sum of the counter n, and of the used and reserved amounts of the quota n.
func (s *sharingTest) total() int64 {
	n, err := s.client.Get(s.Context(), "n")
	must(s, err)
	status, err := s.client.CheckQuota(s.Context(), sharedQuota)
	must(s, err)
	return n + status.Used.Floor() + status.Reserved.Floor()
}

var sharedQuota = quipu.Quota{Name: "n", Step: "total", Limit: quipu.Int(100)}

func add(id string, n int64) call {
	return do(client.Op{Kind: client.KindAdd, Name: "n", Value: quipu.Int(n), ID: id, Upper: &sharedQuota.Limit})
}

func do(op client.Op) call {
	return func(ctx context.Context, c *client.Client) error {
		_, err := c.Do(ctx, op)
		return err
	}
}

func event(id string, n int64) call {
	return func(ctx context.Context, c *client.Client) error {
		_, err := c.SendEvents(ctx, quipu.Event{ID: id, Name: "n", Value: new(quipu.Int(n))})
		return err
	}
}

func consume(id string, n int64) call {
	return func(ctx context.Context, c *client.Client) error {
		_, err := c.Consume(ctx, []quipu.Quota{sharedQuota}, quipu.Int(n), client.WithID(cmp.Or(id, c.NewID())))
		return err
	}
}

// bill consumes 1, with events that each add 1 to the counter n.
func bill(eventIDs ...string) call {
	return func(ctx context.Context, c *client.Client) error {
		var events []quipu.Event
		for _, id := range eventIDs {
			events = append(events, quipu.Event{ID: id, Name: "n"})
		}
		_, err := c.ConsumeWithEvents(ctx, []quipu.Quota{sharedQuota}, quipu.Int(1), events)
		return err
	}
}

// longIDs returns n event IDs of about 500 bytes.
func longIDs(prefix string, n int) (ids []string) {
	for i := range n {
		ids = append(ids, fmt.Sprintf("%s%0500d", prefix, i))
	}
	return ids
}

func reserve(id string, n int64) call {
	return func(ctx context.Context, c *client.Client) error {
		_, err := c.Reserve(ctx, []quipu.Quota{sharedQuota}, quipu.Int(n), 0, client.WithID(cmp.Or(id, c.NewID())))
		return err
	}
}

func settle(id string, n int64) call {
	return func(ctx context.Context, c *client.Client) error {
		_, err := c.Settle(ctx, id, quipu.Int(n))
		return err
	}
}

func TestSharedCallsAreIndependent(t *testing.T) {
	const badID, oldID = "\x01", "00000000-0001-7000-8000-000000000000"
	otherTenant := do(client.Op{Kind: client.KindAdd, Tenant: "other", Name: "n"})
	for name, test := range map[string]struct {
		calls           []call
		want            string
		requests, total int64
	}{
		"equal adds":     {[]call{add("a", 1), add("a", 1), add("a", 2), add("", 4)}, "ok ok id-reused ok", 1, 5},
		"equal events":   {[]call{event("a", 1), event("a", 1), event("a", 2), event("", 4)}, "ok ok conflict ok", 1, 5},
		"equal consumes": {[]call{consume("a", 1), consume("a", 1), consume("a", 2)}, "ok ok id-reused", 1, 1},
		"equal reserves": {[]call{reserve("a", 1), reserve("a", 1), reserve("a", 2)}, "ok ok id-reused", 1, 1},
		"equal settles": {
			[]call{reserve("a", 9), settle("a", 1), settle("a", 1), settle("a", 2)}, "ok ok ok reservation-closed", 1, 1,
		},

		"bad add":        {[]call{add("", 1), add(badID, 2), add("", 4)}, "ok invalid ok", 4, 5},
		"bad event":      {[]call{event("", 1), event(badID, 2), event("", 4)}, "ok invalid ok", 4, 5},
		"bad settle":     {[]call{consume("", 1), settle("a", -1), settle("\x00", 1)}, "ok invalid invalid", 4, 1},
		"old add":        {[]call{add(oldID, 1), add("", 4)}, "id-expired ok", 1, 4},
		"old consume":    {[]call{consume(oldID, 1), consume("", 4)}, "id-expired ok", 1, 4},
		"denied add":     {[]call{add("", 1), add("", 100), add("", 4)}, "ok out-of-bounds ok", 1, 5},
		"denied consume": {[]call{consume("", 1), consume("", 100), reserve("", 4)}, "ok quota-exceeded ok", 1, 5},
		"forbidden":      {[]call{add("", 1), otherTenant, add("", 4)}, "ok forbidden ok", 2, 5},

		"equal bills":     {[]call{bill("a"), bill("b", "a"), bill("c")}, "ok duplicate ok", 1, 4},
		"bad bill":        {[]call{bill("a"), bill("b", badID), bill("c")}, "ok invalid ok", 4, 4},
		"too many events": {[]call{bill("a"), bill(longIDs("b", 17)...), bill("c")}, "ok too-large ok", 4, 4},
		"large bills": { // only three fit in 32 KiB
			[]call{
				bill(longIDs("a", 16)...), bill(longIDs("b", 16)...), bill(longIDs("c", 16)...), bill(longIDs("d", 16)...),
			},
			"ok ok ok ok", 2, 4 * 17,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newSharingTest(t, 0)
			if got := s.together(test.calls...); got != test.want || s.requests.Load() != test.requests {
				t.Errorf("%s: got %q in %d requests, want %q in %d", name, got, s.requests.Load(), test.want, test.requests)
			}
			if got := s.total(); got != test.total {
				t.Errorf("%s: got the total %d, want %d", name, got, test.total)
			}
		})
	}
}

// TestSharedQuotaFaults checks that a denial is unknown only if the first attempt of that call may have been applied.
func TestSharedQuotaFaults(t *testing.T) {
	failWith := func(codes ...any) string {
		const result = `{"error":{"type":"urn:quipu:problem:%s","outcome":"not_applied"}}`
		return fmt.Sprintf(`{"results":[`+result+`,`+result+`,`+result+`]}`, codes...)
	}
	for name, test := range map[string]struct {
		applied        bool
		response, want string
		total          int64
	}{
		"lost response":   {true, "", "ok unknown ok", 5},
		"no results":      {false, `{}`, "ok unknown ok", 5},
		"empty results":   {false, `{"results":[{},{},{}]}`, "unknown unknown unknown", 0},
		"denial unknown":  {false, failWith("busy", "unknown", "busy"), "ok unknown ok", 5},
		"another unknown": {false, failWith("id-reused", "busy", "unknown"), "id-reused quota-exceeded ok", 3},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newSharingTest(t, 0)
			s.next.Store(new(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if test.applied {
					s.api.ServeHTTP(httptest.NewRecorder(), r)
				}
				io.WriteString(w, test.response)
			})))
			got := s.together(consume("", 2), consume("", 101), reserve("r", 3))
			if got != test.want || s.total() != test.total {
				t.Errorf("%s: got %q and the total %d, want %q and %d", name, got, s.total(), test.want, test.total)
			}
		})
	}
}

// TestSharingUnderRateLimit checks that every call succeeds, although a shared request exceeds the tenant's burst.
func TestSharingUnderRateLimit(t *testing.T) {
	const callers, rate = 64, 20
	for name, write := range map[string]call{"add": add("", 1), "event": event("", 1), "consume": consume("", 1)} {
		synctest.Test(t, func(t *testing.T) {
			s := newSharingTest(t, rate)
			var wg sync.WaitGroup
			for range callers {
				wg.Go(func() {
					if err := write(t.Context(), s.client); err != nil {
						t.Errorf("%s: %v", name, err)
					}
				})
			}
			wg.Wait()
			if got := s.total(); got != callers {
				t.Errorf("%s: got the total %d, want %d", name, got, callers)
			}
		})
	}
}
