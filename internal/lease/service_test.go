package lease

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TestClaim checks that a claim round-trips and that invalid data decodes to the zero Claim.
func TestClaim(t *testing.T) {
	claim := Claim{"a\"1", 1 << 63}
	if got := DecodeClaim(claim.Encode()); got != claim {
		t.Errorf("got %+v, want %+v", got, claim)
	}
	for _, text := range []string{"", "x", "[]", `{"incarnation":"i","epoch":-1}`, `{"incarnation":"i","epoch":1}x`} {
		if got := DecodeClaim([]byte(text)); got != (Claim{}) {
			t.Errorf("DecodeClaim(%q) = %+v, want the zero Claim", text, got)
		}
	}
}

// TestAvailability checks that the start and end of an outage are each logged once, and that neither
// cancellation nor ErrSuperseded counts as an outage.
func TestAvailability(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		a := NewAvailability("etcd", slog.New(slog.NewTextHandler(&log, nil)))
		canceledCtx, cancel := context.WithCancel(t.Context())
		cancel()
		a.Report(canceledCtx, canceledCtx.Err())
		a.Report(t.Context(), ErrSuperseded)
		if a.UnavailableFor() != 0 || log.Len() > 0 {
			t.Errorf("got outage %v and log %q, want neither", a.UnavailableFor(), &log)
		}
		a.Report(t.Context(), errors.New("no route"))
		time.Sleep(time.Minute)
		a.Report(t.Context(), errors.New("no route"))
		if a.UnavailableFor() != time.Minute {
			t.Errorf("got outage %v, want 1m", a.UnavailableFor())
		}
		a.Report(t.Context(), nil)
		if a.UnavailableFor() != 0 || strings.Count(log.String(), "\n") != 2 {
			t.Errorf("got outage %v and log %q, want no outage and two lines", a.UnavailableFor(), &log)
		}
	})
}
