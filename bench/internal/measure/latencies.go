package measure

import (
	"sync"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// Latencies is a latency histogram. The zero value is empty, and it is safe for concurrent use.
type Latencies struct {
	mu        sync.Mutex
	histogram *hdrhistogram.Histogram
}

// Add records the latency of one operation.
func (l *Latencies) Add(elapsed time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.histogram == nil {
		l.histogram = hdrhistogram.New(1, int64(time.Minute/time.Microsecond), 3)
	}
	l.histogram.RecordValue(elapsed.Microseconds())
}

// Ms returns a percentile in milliseconds. Percentile 100 is the maximum.
func (l *Latencies) Ms(percentile float64) float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.histogram == nil {
		return 0
	}
	return float64(l.histogram.ValueAtQuantile(percentile)) / 1000
}
