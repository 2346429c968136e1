package cassandrastore

import (
	"errors"
	"fmt"

	gocql "github.com/apache/cassandra-gocql-driver/v2"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// request is what kind of write an error answers: for some errors it decides.
type request int

const (
	onePartition   request = iota // plain cells of one partition
	manyPartitions                // plain cells of several, in an unlogged batch
	conditional                   // guarded cells
)

// outcome says by the error's type whether a write had no effect and will have none:
// any other error becomes one that is table.ErrUnknown. What the protocol's errors mean
// (native_protocol_v5.spec, section 8), and what Cassandra's StorageProxy does before it
// sends them:
//
//	Syntax_error, Unauthorized, Invalid,  the statement was refused before it ran
//	Config_error, Protocol, Authentication
//	Unavailable         too few replicas are alive. For one partition this is found before
//	                    anything is sent. A batch may have sent its first partitions by then.
//	                    A conditional write looks at the start of each round, and names the
//	                    serial level; the same error with the other level comes from its
//	                    last step, when replicas have accepted the write: it will apply.
//	Overloaded          also said of a replica's hints after others were sent the write
//	Write_timeout       some replicas may have it, or get it later by a hint, whatever
//	                    WriteType says. SIMPLE for a conditional write: it was accepted.
//	Write_failure       as Write_timeout
//	CAS_WRITE_UNKNOWN   the write may be completed by the next one on that partition
//	Read_timeout,       a conditional write reads first; but a round before this one may
//	Read_failure        have left it with a replica
//	Server_error, others   anything
//
// Of the driver's own errors only those are sure that say that nothing was sent. A
// closed connection, and no answer in time, are not.
func outcome(err error, r request) error {
	if err == nil || sure(err, r) {
		return err
	}
	return fmt.Errorf("%w: %w", table.ErrUnknown, err)
}

func sure(err error, r request) bool {
	if errors.Is(err, gocql.ErrNoConnections) || errors.Is(err, gocql.ErrSessionClosed) || errors.Is(err, gocql.ErrNoStreams) {
		return true
	}
	var unavailable *gocql.RequestErrUnavailable
	if errors.As(err, &unavailable) {
		switch r {
		case onePartition:
			return true
		case conditional:
			return unavailable.Consistency == gocql.Serial || unavailable.Consistency == gocql.LocalSerial
		}
		return false
	}
	var answer gocql.RequestError
	if !errors.As(err, &answer) {
		return false
	}
	switch answer.Code() {
	case gocql.ErrCodeSyntax, gocql.ErrCodeUnauthorized, gocql.ErrCodeInvalid, gocql.ErrCodeConfig, gocql.ErrCodeProtocol, gocql.ErrCodeCredentials:
		return true
	}
	return false
}
