package client_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
)

// readReport reads a report from a server that responds with page(cursor), or with 403 if that is empty.
func readReport(t *testing.T, page func(cursor string) string) (quipu.Usage, error) {
	server := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body := page(r.URL.Query().Get("cursor"))
		if body == "" {
			w.WriteHeader(http.StatusForbidden)
		}
		io.WriteString(w, body)
	}))
	return newClient(t, client.Config{Servers: []string{server}}).Usage(t.Context(), client.UsageQuery{Name: "n"})
}

func subjectsOf(report quipu.Usage) (subjects string) {
	for _, row := range report.Rows {
		subjects += row.Subject
	}
	return subjects
}

func TestUsagePages(t *testing.T) {
	for _, format := range []string{
		`{"cursor":"%[2]d","rows":[{"subject":"%[1]d"}]}`,
		`{"other":{"cursor":"0"},"rows":[{"subject":"%d"}],"cursor":"%d"}`,
	} {
		var requests atomic.Int64
		report, err := readReport(t, func(cursor string) string {
			requests.Add(1)
			n, _ := strconv.Atoi(cursor)
			if n == 9 {
				return `{"closed":true,"rows":[]}`
			}
			return fmt.Sprintf(format, n, n+1)
		})
		if err != nil || subjectsOf(report) != "012345678" || report.Closed || report.Cursor != "" || requests.Load() != 10 {
			t.Errorf("%s: got %+v, %v after %d requests", format, report, err, requests.Load())
		}
	}
}

func TestUsageFailsWithLaterPage(t *testing.T) {
	pages := map[string]string{"": `{"cursor":"denied","rows":[{"subject":"a"}]}`}
	report, err := readReport(t, func(cursor string) string { return pages[cursor] })
	if !errors.Is(err, quipu.ErrForbidden) || report.Rows != nil {
		t.Errorf("got %+v, %v; want only ErrForbidden", report, err)
	}
}

// TestUsageRetriesMalformedPage checks that the next page is requested early, and is discarded if
// its cursor came from a malformed response.
func TestUsageRetriesMalformedPage(t *testing.T) {
	for retry, want := range map[string]string{
		`{"cursor":"right","rows":[{"subject":"a"}]}`: "ab",
		`{"rows":[{"subject":"a"}]}`:                  "a",
	} {
		var attempts atomic.Int64
		requestedEarly := make(chan struct{})
		report, err := readReport(t, func(cursor string) string {
			switch {
			case cursor == "right":
				return `{"rows":[{"subject":"b"}]}`
			case cursor == "wrong":
				close(requestedEarly)
				return `{"rows":[{"subject":"y"}]}`
			case attempts.Add(1) == 1:
				return `{"cursor":"wrong","rows":[{"subject":"x"},{"value":true}]}`
			}
			select {
			case <-requestedEarly:
			case <-t.Context().Done():
			}
			return retry
		})
		if got := subjectsOf(report); err != nil || got != want {
			t.Errorf("got %q, %v; want %q", got, err, want)
		}
	}
}
