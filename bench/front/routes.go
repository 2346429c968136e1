package main

import (
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"net/http"
)

const maxBodyBytes = 4 << 20

// A store returns from a write when that is durable. After an error, the outcome is unknown, and a retry is safe.
type store interface {
	addItems(ctx context.Context, items []item) error
	countItems(ctx context.Context, tenant string) (int64, error)
	// add adds delta unless the tenant has already used the ID, and returns the counter's current value.
	add(ctx context.Context, tenant, name, id string, delta int64) (int64, error)
	value(ctx context.Context, tenant, name string) (int64, error)
}

type item struct {
	ID     string `json:"id"`
	Tenant string `json:"tenant"`
}

type response struct {
	Message string `json:"message,omitzero"`
	Count   *int64 `json:"count,omitzero"`
	Value   *int64 `json:"value,omitzero"`
}

var errInvalid = errors.New("invalid request")

func routes(s store) http.Handler {
	const counter = "/v1/tenants/{tenant}/counters/{name}"
	mux := http.NewServeMux()
	mux.Handle("GET /readyz", handler(func(*http.Request) (response, error) { return response{}, nil }))
	mux.Handle("POST /items", handler(func(r *http.Request) (response, error) {
		var items []item
		if err := json.UnmarshalRead(r.Body, &items); err != nil {
			return response{}, fmt.Errorf("%w: %w", errInvalid, err)
		}
		for i, item := range items {
			if item.ID == "" || item.Tenant == "" {
				return response{}, fmt.Errorf("%w: item %d needs an id and a tenant", errInvalid, i)
			}
		}
		return response{Message: "Success"}, s.addItems(r.Context(), items)
	}))
	mux.Handle("GET /items/{tenant}/count", handler(func(r *http.Request) (response, error) {
		count, err := s.countItems(r.Context(), r.PathValue("tenant"))
		return response{Count: &count}, err
	}))
	mux.Handle("POST "+counter+"/add", handler(func(r *http.Request) (response, error) {
		body := struct {
			Delta int64 `json:"delta"`
		}{Delta: 1}
		if err := json.UnmarshalRead(r.Body, &body); err != nil {
			return response{}, fmt.Errorf("%w: %w", errInvalid, err)
		}
		id := r.Header.Get("Idempotency-Key")
		if id == "" {
			return response{}, fmt.Errorf("%w: the header Idempotency-Key is missing", errInvalid)
		}
		value, err := s.add(r.Context(), r.PathValue("tenant"), r.PathValue("name"), id, body.Delta)
		return response{Value: &value}, err
	}))
	mux.Handle("GET "+counter, handler(func(r *http.Request) (response, error) {
		value, err := s.value(r.Context(), r.PathValue("tenant"), r.PathValue("name"))
		return response{Value: &value}, err
	}))
	return mux
}

// A handler returns the body of its response, which is ignored if there is an error.
type handler func(*http.Request) (response, error)

func (h handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	r.Body = http.MaxBytesReader(w, r.Body, maxBodyBytes)
	body, err := h(r)
	w.Header().Set("Content-Type", "application/json")
	if err != nil {
		status := http.StatusServiceUnavailable
		if errors.Is(err, errInvalid) {
			status = http.StatusBadRequest
		}
		w.WriteHeader(status)
		body = response{Message: err.Error()}
	}
	_ = json.MarshalWrite(w, body) // fails only if the client is gone
}
