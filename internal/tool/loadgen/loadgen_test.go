package loadgen

import (
	"bufio"
	"context"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// senderFunc is a sender that ignores the names.
type senderFunc func() (acknowledged, rejected int, err error)

func (f senderFunc) add(context.Context, []string) (int, int, error) { return f() }
func (senderFunc) Close()                                            {}

// TestSchedule checks that the rate counts adds, and that the warm-up omits only latencies.
func TestSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &benchmark{Config: Config{
			Rate: 200, BatchSize: 2, Counters: 10, Duration: time.Second, WarmUp: time.Second / 2,
		}}
		stallEnd := time.Now().Add(800 * time.Millisecond)
		result := b.sendLoad(t.Context(), []sender{senderFunc(func() (int, int, error) {
			time.Sleep(time.Until(stallEnd))
			return 2, 0, nil
		})})
		if r := b.report(result, 200); r.Acknowledged != 200 || int(r.MaxMs) != 300 {
			t.Errorf("got %+v, want 200 adds and a maximum of 300 ms", *r)
		}
	})
}

// TestProgress checks that each call of OnProgress covers one second.
func TestProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got []int64
		b := &benchmark{Config: Config{BatchSize: 1, Counters: 1, Duration: 2500 * time.Millisecond}}
		b.OnProgress = func(_ time.Duration, adds int64) { got = append(got, adds) }
		b.sendLoad(t.Context(), []sender{senderFunc(func() (int, int, error) {
			time.Sleep(350 * time.Millisecond)
			return 1, 0, nil
		})})
		if want := []int64{2, 3}; !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}

// TestExact checks that a count is accepted only if it includes all acknowledged adds and at most
// the adds with an unknown outcome in addition.
func TestExact(t *testing.T) {
	b := &benchmark{Config: Config{BatchSize: 17, Counters: 1, Duration: errorDelay}} // one batch
	partial := senderFunc(func() (int, int, error) { return 10, 5, io.EOF })
	result := b.sendLoad(t.Context(), []sender{partial})
	for counted, want := range map[int64]bool{9: false, 10: true, 12: true, 13: false} {
		if r := b.report(result, counted); r.Exact != want || r.LastError != "EOF" {
			t.Errorf("got %+v, want Exact = %v and the error EOF", *r, want)
		}
	}
}

// TestRESPOutcomes checks that neither an UNKNOWN reply nor a missing reply counts as a rejection.
func TestRESPOutcomes(t *testing.T) {
	conn, server := net.Pipe()
	go io.Copy(io.Discard, server)
	replies := bufio.NewReader(strings.NewReader(":1\r\n-BUSY x\r\n-UNKNOWN x\r\n:2\r\n"))
	s := respSender{RESPConn: &RESPConn{cfg: &Config{}, conn: conn, in: replies}}
	defer s.Close()
	acknowledged, rejected, err := s.add(t.Context(), []string{"a", "b", "c", "d", "e"})
	if acknowledged != 2 || rejected != 1 || err == nil {
		t.Errorf("got %d acknowledged, %d rejected, %v, want 2, 1 and an error", acknowledged, rejected, err)
	}
}
