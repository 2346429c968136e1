package client_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

func whole(n int64) quipu.Decimal { return quipu.Int(n) }

// TestQuotaLostResponse loses each response, and ends the period before the client retries.
func TestQuotaLostResponse(t *testing.T) {
	ctx, s := t.Context(), newFaultyServer(t)
	loseResponse := func(w http.ResponseWriter, r *http.Request) {
		s.api.ServeHTTP(httptest.NewRecorder(), r)
		s.advance(time.Minute)
		panic(http.ErrAbortHandler)
	}
	q, start := quipu.Quota{Name: "a/..", Step: "minute", Limit: whole(10)}, time.UnixMilli(s.nowMs.Load())
	s.intercept(loseResponse)
	got, err := s.client.Consume(ctx, store.RequestID{}, whole(4), q)
	if err != nil || !got.Replayed || !got.Quotas[0].Period.Equal(start) || got.Quotas[0].Remaining != whole(6) {
		t.Errorf("consume: got %+v, %v; want the original result", got, err)
	}
	if got, err := s.client.WithStale(time.Minute).CheckQuota(ctx, q); err != nil || got.Remaining != q.Limit {
		t.Errorf("check: got %+v, %v; want an unused period", got, err)
	}
	s.intercept(loseResponse)
	if r, err := s.client.Reserve(ctx, "..", whole(5), 0, q); err != nil || !r.Replayed || r.Quotas[0].Reserved != whole(5) {
		t.Errorf("reserve: got %+v, %v; want 5 reserved once", r, err)
	}
	s.intercept(loseResponse)
	if r, err := s.client.Settle(ctx, "..", whole(3)); err != nil || !r.Replayed || r.Quotas[0].Used != whole(3) {
		t.Errorf("settle: got %+v, %v; want 3 settled once", r, err)
	}
	s.intercept(loseResponse)
	r, err := s.client.Reserve(ctx, "short", whole(5), time.Second, q)
	if !errors.Is(err, quipu.ErrReservationClosed) || r.State != quipu.ReservationExpired {
		t.Errorf("reserve with a short timeout: got %+v, %v; want an expired reservation", r, err)
	}

	credits := quipu.Quota{Name: "..", Step: "total", Limit: whole(900), Amount: new(whole(500))}
	_, err = s.client.Consume(ctx, store.RequestID{}, whole(0), credits)
	must(t, err)
	s.intercept(loseResponse)
	if got, err := s.client.SetQuotaUsage(ctx, store.RequestID{}, "..", "total", whole(7), nil); err != nil || got.Remaining != whole(893) {
		t.Errorf("set: got %+v, %v; want 893 remaining", got, err)
	}
	s.intercept(loseResponse)
	if existed, err := s.client.DeleteQuota(ctx, store.RequestID{}, "..", "total"); err != nil || !existed {
		t.Errorf("delete: got %t, %v; want the original result", existed, err)
	}

	noIDs := newClient(t, client.Config{Servers: s.client.Servers(), NoIDs: true})
	s.intercept(loseResponse)
	if _, err := noIDs.Consume(ctx, store.RequestID{}, whole(1), q); !errors.Is(err, quipu.ErrUnknown) {
		t.Errorf("without IDs: got %v, want ErrUnknown", err)
	}
}

func TestQuotaDenial(t *testing.T) {
	ctx, s := t.Context(), newFaultyServer(t)
	c := newClient(t, client.Config{Servers: s.client.Servers(), OnRetry: func(err error) { t.Errorf("retried after %v", err) }})
	org, user := quipu.Quota{Name: "org", Step: "day", Limit: whole(99)}, quipu.Quota{Name: "user", Step: "hour", Limit: whole(10)}
	_, err := c.Consume(ctx, s.client.NewID(), whole(8), org, user)
	must(t, err)
	id := s.client.NewID()
	_, err = c.Consume(ctx, id, whole(3), org, user)
	denial, ok := errors.AsType[*client.QuotaError](err)
	if !ok || outcome(t, err) != quipu.NotApplied || denial.Status.Name != "user" || denial.Status.Remaining != whole(2) {
		t.Errorf("got %+v, %v; want a denial by the user's quota with 2 remaining", denial, err)
	}

	// A lost request may still arrive in the next period.
	s.intercept(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	_, err = s.client.Consume(ctx, id, whole(3), user)
	if !errors.Is(err, quipu.ErrQuotaExceeded) || outcome(t, err) != quipu.Unknown {
		t.Errorf("after a lost request: got %v, want a denial with an unknown outcome", err)
	}

	// The response of another server is not an admission.
	s.intercept(func(w http.ResponseWriter, _ *http.Request) { w.Write([]byte("{}")) })
	if _, err := s.client.Reserve(ctx, "r", whole(3), 0, user); !errors.Is(err, quipu.ErrQuotaExceeded) {
		t.Errorf("after an empty response: got %v, want a denial", err)
	}
	if _, err := c.Settle(ctx, "r", whole(0)); !errors.Is(err, quipu.ErrNoReservation) {
		t.Errorf("settle after a denial: got %v, want ErrNoReservation", err)
	}
	user.Name = "\xff"
	if _, err := c.Reserve(ctx, "r", whole(1), 0, user); !errors.Is(err, quipu.ErrInvalid) {
		t.Errorf("name that is not UTF-8: got %v, want ErrInvalid", err)
	}
}

func TestQuotaBatch(t *testing.T) {
	respond := func(body string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { w.Write([]byte(body)) }
	}
	failWith := func(codes ...any) http.HandlerFunc {
		const result = `{"error":{"type":"urn:quipu:problem:%s"}}`
		return respond(fmt.Sprintf(`{"results":[`+result+`,`+result+`,`+result+`]}`, codes...))
	}
	var s *faultyServer
	forward := func(w http.ResponseWriter, r *http.Request) { s.api.ServeHTTP(w, r) }
	loseResponse := func(_ http.ResponseWriter, r *http.Request) {
		forward(httptest.NewRecorder(), r)
		panic(http.ErrAbortHandler)
	}
	for name, tc := range map[string]struct {
		firstAttempt http.HandlerFunc
		want         string // the outcomes, and the remainder
	}{
		"no fault":        {forward, "applied not_applied applied 5"},
		"lost response":   {loseResponse, "applied unknown applied 5"},
		"no results":      {respond(`{}`), "applied unknown applied 5"},
		"empty results":   {respond(`{"results":[{},{},{}]}`), "applied unknown applied 5"},
		"denial unknown":  {failWith("busy", "unknown", "busy"), "applied unknown applied 5"},
		"another unknown": {failWith("id-reused", "busy", "unknown"), "not_applied not_applied applied 7"},
	} {
		s = newFaultyServer(t)
		s.intercept(tc.firstAttempt)
		q := quipu.Quota{Name: "q", Step: "day", Limit: whole(10)}
		results := s.client.QuotaBatch(t.Context(),
			client.ConsumeRequest(store.RequestID{}, whole(2), q),
			client.ConsumeRequest(store.RequestID{}, whole(11), q),
			client.ReserveRequest("r", whole(3), 0, q))
		must(t, results[2].Err)
		got := ""
		for _, r := range results {
			if r.Err == nil {
				got += "applied "
			} else {
				got += outcome(t, r.Err).String() + " "
			}
		}
		got += results[2].Reservation.Quotas[0].Remaining.String()
		if denial, ok := errors.AsType[*client.QuotaError](results[1].Err); got != tc.want || !ok || denial.Status.Name != "q" {
			t.Errorf("%s: got %q with %v, want %q with a denial", name, got, results[1].Err, tc.want)
		}
	}
	for _, malformed := range []client.QuotaRequest{{}, client.SettleRequest("\xff", whole(1)), client.SettleRequest("r", whole(-1))} {
		for _, r := range s.client.QuotaBatch(t.Context(), client.SettleRequest("r", whole(1)), malformed) {
			if !errors.Is(r.Err, quipu.ErrInvalid) {
				t.Errorf("with %+v: got %v, want ErrInvalid", malformed, r.Err)
			}
		}
	}
}

func TestQuotaListings(t *testing.T) {
	const count = 120 // more than the first page
	ctx, c := t.Context(), newFaultyServer(t).direct
	for i := range count {
		name := fmt.Sprintf("user/%03d", i)
		_, err := c.Reserve(ctx, name, whole(1), time.Minute, quipu.Quota{Name: name, Step: "month", Limit: whole(5), StartDate: "2026-01-10"})
		must(t, err)
	}
	quotas, open := 0, 0
	for s, err := range c.Quotas(ctx, "") {
		if must(t, err); s.Name != fmt.Sprintf("user/%03d", quotas) || s.Remaining != whole(4) || s.Period.Day() != 10 {
			t.Errorf("quota %d: got %+v", quotas, s)
		}
		quotas++
	}
	for listed, err := range c.Reservations(ctx, "user/11") {
		must(t, err)
		if r, err := c.Reservation(ctx, listed.ID); err != nil || r.Quotas[0].Name != listed.ID || !r.ExpiresAt.Equal(listed.ExpiresAt) {
			t.Errorf("got %+v, %v for %+v", r, err, listed)
		}
		open++
	}
	if quotas != count || open != 10 {
		t.Errorf("got %d quotas and %d reservations, want %d and 10", quotas, open, count)
	}
}
