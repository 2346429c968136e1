package harness

import (
	"io"
	"testing"
	"testing/synctest"
	"time"
)

// TestStall checks that the maximum latency covers a whole outage, during which requests fail.
func TestStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const outage, pause = 300 * time.Millisecond, 100 * time.Millisecond
		start := time.Now()
		client := Client{Send: func() (int, error) {
			if time.Since(start) < outage {
				return 0, io.EOF
			}
			return 1, nil
		}}
		load := Load{Clients: 2, Connect: func(int) Client { return client }, Pause: pause, MayFail: true}
		if r := load.Until(4); r.Ops != 4 || r.Failed != 6 || r.Max.Round(time.Millisecond) != outage {
			t.Errorf("got %+v, want 4 operations, 6 failures and a maximum of %v", r, outage)
		}
	})
}
