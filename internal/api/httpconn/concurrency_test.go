package httpconn

import (
	"testing"
	"time"
)

// TestOvertakenRequestSetsNoLimit checks a request that is slow for its own reasons, such as a slow upload.
func TestOvertakenRequestSetsNoLimit(t *testing.T) {
	l, now := newConcurrencyLimiter(1, 5*time.Second), time.Now()
	acquire := func() permit {
		p, ok := l.acquire(clientKey{}, now)
		if !ok {
			t.Fatal("a request was rejected")
		}
		return p
	}
	other, slow := acquire(), acquire()
	for range 10 {
		now = now.Add(time.Second)
		l.release(other, now, false, nil)
		other = acquire()
	}
	l.release(slow, now, true, nil)
	acquire()
}
