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
		const significantDigits = 3
		l.histogram = hdrhistogram.New(1, time.Minute.Microseconds(), significantDigits)
	}
	l.histogram.RecordValue(elapsed.Microseconds())
}

// PercentileMs returns a percentile in milliseconds. Percentile 100 is the maximum.
func (l *Latencies) PercentileMs(percentile float64) float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.histogram == nil {
		return 0
	}
	return float64(l.histogram.ValueAtQuantile(percentile)) / 1000
}
