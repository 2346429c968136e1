package cassandrastore

import (
	"context"
	"errors"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"
)

// TestSilent: a server that gives no answer is asked last, by one request at a time again, and
// as before when it has answered.
func TestSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSilent(gocql.RoundRobinHostPolicy())
		var hosts []*gocql.HostInfo
		for i := range 3 {
			h, err := gocql.NewHostInfoFromAddrPort(net.IPv4(10, 0, 0, byte(1+i)), 9042)
			if err != nil {
				t.Fatal(err)
			}
			hosts = append(hosts, h)
			s.AddHost(h)
		}
		order := func() (order []int) {
			next := s.Pick(nil)
			for h := next(); h != nil; h = next() {
				order = append(order, slices.Index(hosts, h.Info()))
			}
			if len(order) != len(hosts) {
				t.Fatalf("the servers are asked in the order %v", order)
			}
			return order
		}
		avoided := func(want bool) {
			t.Helper()
			for range hosts { // each is first in turn
				if is := !s.IsLocal(hosts[1]); is != want {
					t.Errorf("as a replica it is passed over: %v", is)
				}
				if last := order()[2] == 1; want && !last {
					t.Error("it is not the last one")
				}
			}
		}
		avoided(false)
		s.ObserveQuery(context.Background(), gocql.ObservedQuery{Host: hosts[1], Err: errors.New("another error")})
		avoided(false)
		s.ObserveQuery(context.Background(), gocql.ObservedQuery{Host: hosts[1], Err: gocql.ErrTimeoutNoResponse})
		avoided(true)
		s.ObserveBatch(context.Background(), gocql.ObservedBatch{Host: hosts[0]})
		avoided(true)
		time.Sleep(tryAgain)
		if !s.IsLocal(hosts[1]) {
			t.Error("it is not tried again")
		}
		avoided(true)
		s.ObserveBatch(context.Background(), gocql.ObservedBatch{Host: hosts[1]})
		avoided(false)
		if s.some.Load() {
			t.Error("it is remembered")
		}
	})
}
