package client_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// TestEventsAfterRetry checks that the results account for an earlier attempt by the client or by a load balancer.
func TestEventsAfterRetry(t *testing.T) {
	for _, byBalancer := range []bool{false, true} {
		s := newFaultyServer(t)
		s.intercept(func(w http.ResponseWriter, r *http.Request) {
			if !byBalancer {
				s.api.ServeHTTP(httptest.NewRecorder(), r)
				panic(http.ErrAbortHandler)
			}
			w.Header().Set("Quipu-Retried", "true")
			s.api.ServeHTTP(w, r)
		})
		events := []quipu.Event{{ID: "1", Name: "c"}, {ID: "1", Name: "c", Subject: "other"}, {ID: "2", Name: "c", Item: "x"}}
		got, err := s.client.SendEvents(t.Context(), events...)
		must(t, err)
		if !got[0].Counted() || got[1].Status != quipu.EventRejected || got[2].Status != quipu.EventUnknown {
			t.Errorf("by balancer %v: got %+v; want counted, rejected and unknown", byBalancer, got)
		}
		if got, err := s.client.SendEvents(t.Context(), events[2]); err != nil || got[0].Status != quipu.EventRejected {
			t.Errorf("without a retry: got %+v, %v; want rejected", got, err)
		}
	}
}

func TestEventsDeniedAfterBalancerRetry(t *testing.T) {
	s := newFaultyServer(t)
	s.intercept(func(w http.ResponseWriter, r *http.Request) {
		s.api.ServeHTTP(httptest.NewRecorder(), r)
		w.Header().Set("Quipu-Retried", "true")
		w.WriteHeader(http.StatusUnauthorized)
	})
	if _, err := s.client.SendEvents(t.Context(), quipu.Event{Name: "c"}); outcome(t, err) != quipu.Unknown {
		t.Errorf("got %v, want an unknown outcome", err)
	}
}
