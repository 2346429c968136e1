package e2e

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
)

// waitForSamples waits until each pattern matches a whole line of the server's metrics, and returns them.
func (s *server) waitForSamples(patterns ...string) (metrics string) {
	s.t.Helper()
	waitFor(s.t, "metrics", func() error {
		resp, err := s.client.Get("http://" + s.httpAddr + "/metrics")
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		text, _ := io.ReadAll(resp.Body)
		for _, pattern := range patterns {
			if !regexp.MustCompile(`(?m)^` + pattern + `$`).Match(text) {
				return fmt.Errorf("no line matches %s in:\n%s", pattern, text)
			}
		}
		metrics = string(text)
		return nil
	})
	return metrics
}

// metrics returns the server's samples, by name and labels.
func (s *server) metrics() (map[string]float64, error) {
	resp, err := s.client.Get("http://" + s.httpAddr + "/metrics")
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("GET /metrics on %s: %s", s.name, resp.Status)
	}
	text, err := io.ReadAll(resp.Body)
	samples := make(map[string]float64)
	for line := range strings.Lines(string(text)) {
		if i := strings.LastIndexByte(line, ' '); i > 0 && line[0] != '#' {
			samples[line[:i]], _ = strconv.ParseFloat(strings.TrimSpace(line[i:]), 64)
		}
	}
	return samples, err
}

// TestLatencyMetrics checks that both protocols record each request once, and that clients cannot choose
// the values of labels.
func TestLatencyMetrics(t *testing.T) {
	for _, portable := range []string{"--portable-resp=false", "--portable-resp=true"} {
		s := newServer(t)
		s.start(portable)
		client := redis.NewClient(&redis.Options{Addr: s.respAddr, MaxRetries: -1, ReadTimeout: waitTimeout})
		defer client.Close()
		for _, name := range []string{"a", "b"} {
			s.add(name, "")
			s.call("METHOD"+name, "/"+name, nil)
			s.call(http.MethodGet, "//"+name, nil)
			client.Incr(t.Context(), name)
			client.Ping(t.Context())
		}
		client.Get(t.Context(), "a")
		s.waitForSamples(
			`quipu_http_request_duration_seconds_count{route="POST /v1/tenants/{tenant}/counters/{name}/add"} 2`,
			`quipu_http_request_duration_seconds_count{route="other"} 4`,
			`quipu_resp_burst_duration_seconds_count{kind="write"} 2`,
			`quipu_resp_burst_duration_seconds_count{kind="read"} 1`,
			`quipu_resp_burst_duration_seconds_bucket{kind="read",le="10"} 1`, // the start time was set
			`quipu_disk_free_bytes [1-9].*`,
		)
	}
}

// TestVoterMetrics checks that a learner is not counted, and that a dead voter is not healthy.
func TestVoterMetrics(t *testing.T) {
	t.Parallel()
	c := &cluster{t: t}
	first := c.startNode()
	c.startNode()
	first.waitForSamples(`quipu_members{state="alive"} 2`, "quipu_voters 1", "quipu_voters_healthy 1")
	third := c.startNode()
	first.waitForSamples("quipu_voters 3", "quipu_voters_healthy 3")
	third.kill()
	first.waitForSamples("quipu_voters 3", "quipu_voters_healthy 2")
}
