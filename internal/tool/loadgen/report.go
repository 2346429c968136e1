package loadgen

import (
	"fmt"
	"strings"
)

// Report is the result of a run.
type Report struct {
	// These fields repeat the Config.
	API         string `json:"api"`
	Connections int    `json:"connections"`
	BatchSize   int    `json:"batch"`
	Rate        int    `json:"rate"`

	Seconds      float64 `json:"seconds"`      // measured duration of the load
	Sent         int64   `json:"sent"`         // Acknowledged + Rejected + Unknown
	Acknowledged int64   `json:"acknowledged"` // adds that were applied
	Rejected     int64   `json:"rejected"`     // adds that were not applied
	Unknown      int64   `json:"unknown"`      // adds that may have been applied
	Counted      int64   `json:"counted"`      // increase of the sum of the counters
	Exact        bool    `json:"exact"`        // Acknowledged <= Counted <= Acknowledged + Unknown
	PerSecond    float64 `json:"perSecond"`    // acknowledged adds per second

	// Latency percentiles of successful batches, in milliseconds.
	P50Ms  float64 `json:"p50Ms"`
	P90Ms  float64 `json:"p90Ms"`
	P99Ms  float64 `json:"p99Ms"`
	P999Ms float64 `json:"p999Ms"`
	MaxMs  float64 `json:"maxMs"`

	LastError string `json:"lastError,omitempty"`
}

// String formats the report as several lines of text.
func (r *Report) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%.0f adds/s over %.1f s: %d sent, %d acknowledged, %d rejected, %d unknown\n",
		r.PerSecond, r.Seconds, r.Sent, r.Acknowledged, r.Rejected, r.Unknown)
	if r.LastError != "" {
		fmt.Fprintf(&b, "last error    %s\n", r.LastError)
	}
	fmt.Fprintf(&b, "latency       p50 %.3f ms  p90 %.3f  p99 %.3f  p99.9 %.3f  max %.3f\n",
		r.P50Ms, r.P90Ms, r.P99Ms, r.P999Ms, r.MaxMs)
	fmt.Fprintf(&b, "counted       %d\n", r.Counted)
	return b.String()
}
