package cassandrastore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"

	gocql "github.com/apache/cassandra-gocql-driver/v2"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// answer is an error by the server that says no more than its code.
type answer int

func (a answer) Code() int       { return int(a) }
func (a answer) Message() string { return fmt.Sprintf("code %#x", int(a)) }
func (a answer) Error() string   { return a.Message() }

func TestOutcome(t *testing.T) {
	for _, c := range []struct {
		name string
		err  error
		// Whether the write surely had no effect: to one partition, to many, conditional.
		one, many, conditional bool
	}{
		{"syntax", answer(gocql.ErrCodeSyntax), true, true, true},
		{"unauthorized", answer(gocql.ErrCodeUnauthorized), true, true, true},
		{"invalid", answer(gocql.ErrCodeInvalid), true, true, true},
		{"config", answer(gocql.ErrCodeConfig), true, true, true},
		{"too few replicas", &gocql.RequestErrUnavailable{Consistency: gocql.Quorum}, true, false, false},
		{"too few replicas for Paxos", &gocql.RequestErrUnavailable{Consistency: gocql.Serial}, true, false, true},
		{"too few replicas for Paxos here", &gocql.RequestErrUnavailable{Consistency: gocql.LocalSerial}, true, false, true},
		{"overloaded", answer(gocql.ErrCodeOverloaded), false, false, false},
		{"server error", answer(gocql.ErrCodeServer), false, false, false},
		{"write timeout", &gocql.RequestErrWriteTimeout{WriteType: "SIMPLE"}, false, false, false},
		{"Paxos timeout", &gocql.RequestErrWriteTimeout{WriteType: "CAS"}, false, false, false},
		{"write failure", &gocql.RequestErrWriteFailure{}, false, false, false},
		{"Paxos unknown", &gocql.RequestErrCASWriteUnknown{}, false, false, false},
		{"read timeout", &gocql.RequestErrReadTimeout{}, false, false, false},
		{"nothing sent", gocql.ErrNoConnections, true, true, true},
		{"session closed", gocql.ErrSessionClosed, true, true, true},
		{"no answer", gocql.ErrTimeoutNoResponse, false, false, false},
		{"connection closed", gocql.ErrConnectionClosed, false, false, false},
		{"connection broken", io.ErrUnexpectedEOF, false, false, false},
		{"deadline", context.DeadlineExceeded, false, false, false},
	} {
		for kind, want := range map[request]bool{onePartition: c.one, manyPartitions: c.many, conditional: c.conditional} {
			err := outcome(fmt.Errorf("wrapped: %w", c.err), kind)
			if sure := !errors.Is(err, table.ErrUnknown); sure != want {
				t.Errorf("%s, request %d: sure is %v, want %v", c.name, kind, sure, want)
			}
			if !errors.Is(err, c.err) {
				t.Errorf("%s: the cause is lost: %v", c.name, err)
			}
		}
	}
	if err := outcome(nil, conditional); err != nil {
		t.Error(err)
	}
}
