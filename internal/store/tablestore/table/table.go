// Package table is the contract between the store that keeps counters in somebody
// else's database (tablestore) and the drivers for those databases. It asks for
// as little as both Cassandra and Bigtable have: partitions of small cells, plain
// writes that may come twice and in any order, and one conditional write that
// changes a partition as a whole.
//
// A partition has two kinds of cells that never mix. Plain cells are set by
// [Table.Write]: the write with the highest stamp wins, whichever comes last.
// Guarded cells are set by [Table.Change] alone, which applies all of its changes
// or none, in one order for each partition.
//
// Every driver is held to tabletest.
package table

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"
)

// Key names a partition: Family says what it is for, ID which one. Both together
// are at most MaxKey bytes.
type Key struct {
	Family byte
	ID     string
}

// LogFamily is that of partitions whose plain cells live for minutes: many large ones, each written
// once, and then deleted with all others. A driver may keep these apart from what stays.
const LogFamily = 'L'

// Limits of a driver, in bytes and numbers. Who calls holds them.
const (
	MaxKey   = 2048
	MaxCell  = 64 << 10 // name and value of one cell
	MaxWrite = 1000     // cells changed by one Change, or by one Write in one partition
)

// MaxStamp is the last stamp that every driver can write: the year 2255.
const MaxStamp = 9_000_000_000_000_000

// Cell is a name and its value. An empty value is a value.
type Cell struct {
	Name  string
	Value []byte
	// Stamp is that of the write, of a plain cell that was read. Nobody sets it.
	Stamp int64
}

// Write sets plain cells of one partition.
type Write struct {
	Key   Key
	Cells []Cell
	// Stamp orders the writes of a cell; those of two writers may be equal only where
	// they write different cells. Mostly microseconds since the Unix epoch, about; at most
	// MaxStamp, since a driver may need room above it.
	Stamp int64
	// Delete removes the cells instead, if their stamps are not above this one; their
	// values are not looked at. It leaves nothing behind: a write with a lower stamp that
	// comes later may bring a cell back.
	Delete bool
	// Followed says that the caller reads plain cells, of the same Table, before he tells anybody
	// that this was written, and takes it for unknown if that fails. So a driver may leave to that
	// Read what makes the write sure.
	Followed bool
	// Between says of a Delete that its cells are in byte order, and that nobody needs, now or
	// later, what lies between the first and the last: a driver may delete that too, where
	// this is cheaper to read over. A Table whose kinds of cells lie [Table.Apart] does, and there
	// no write with a lower stamp brings anything back, however late it comes.
	Between bool
}

// Read asks for cells of one partition, plain and guarded, in byte order of their
// names.
type Read struct {
	Key Key
	// Only the cells with names from From on, and before To if that is not empty.
	From, To string
	// Limit bounds the plain and the guarded cells, each; 0 is all.
	Limit int
	// Guarded says that plain cells are not wanted, Plain that guarded ones are not. A driver
	// that has no use for that may return them all the same.
	Guarded, Plain bool
}

// Content are the cells read. It is complete if neither slice has Read.Limit cells.
type Content struct{ Plain, Guarded []Cell }

// Change changes guarded cells of one partition, if it finds them as expected.
type Change struct {
	Key Key
	// If must have exactly these values; a nil Value means that the cell is absent.
	// An empty Value is not nil.
	If []Cell
	// Set and Delete name different cells.
	Set    []Cell
	Delete []string
}

// ReadErrors is the error of a Read of which only a part failed: one for each read, nil if
// its content is right.
type ReadErrors []error

// Error returns the first reason, and how many there are.
func (e ReadErrors) Error() string {
	n, first := 0, error(nil)
	for _, err := range e {
		if err != nil {
			n, first = n+1, cmp.Or(first, err)
		}
	}
	return fmt.Sprintf("%d of %d reads failed: %v", n, len(e), first)
}

// Unwrap returns all reasons.
func (e ReadErrors) Unwrap() []error { return e }

// ReadError returns why one read of a call has failed, by the call's error.
func ReadError(err error, read int) error {
	if err == nil {
		return nil
	}
	if some := (ReadErrors)(nil); errors.As(err, &some) {
		return some[read]
	}
	return err
}

// Table is a database. All methods are safe for concurrent use. An error that is not
// ErrUnknown says that the call had no effect and will have none.
type Table interface {
	// Write sets plain cells, durably on a majority. It may fail for some and not for
	// others: errs has an entry for each write, or is nil if all went well. The same
	// write may be sent again after any error, and is then sure. A Table may keep writes, also
	// after an error: nobody changes them, or what they hold, any more.
	Write(ctx context.Context, writes []Write) (errs []error)

	// Read returns a content for each read. It holds all that was acknowledged before
	// the call, and what a later Read returns is never older. The cells of one
	// partition that changed together are seen together, if they are guarded. If only some
	// can't be read, the error may be ReadErrors, and the other contents are right.
	Read(ctx context.Context, reads []Read) ([]Content, error)

	// Change applies a change and reports whether it did; false says that a cell was
	// not as expected. After ErrUnknown call Settle. It never sends a change twice.
	Change(ctx context.Context, c Change) (applied bool, err error)

	// Settle returns guarded cells after all changes of this Table that have ended in
	// ErrUnknown have either taken effect or never will. With none it is a Read.
	Settle(ctx context.Context, r Read) (guarded []Cell, err error)

	// Scan returns partitions of a family, in any order, each once while none is added,
	// from a cursor on; the first cursor and the one behind the last are empty.
	Scan(ctx context.Context, family byte, cursor string, limit int) (ids []string, next string, err error)

	// Apart reports whether plain and guarded cells are read by a request each, so that it pays
	// to ask for one kind alone.
	Apart() bool

	// LastStart tells of the last server of the database that has started, as far as it can be told: about when that
	// was, in seconds since the Unix epoch by the time that Now tells. With each start the number grows, and all who ask
	// get about the same. One that acknowledges writes before they are on a disk has forgotten the last ones then. It is
	// always 0 for a database that forgets nothing.
	LastStart(ctx context.Context) (uint64, error)

	// Now is the database's own time.
	Now(ctx context.Context) (time.Time, error)

	Close() error
}

// Finding is something that a driver's check has found to stand in the way of counting, or of
// a promise, and what to do about it.
type Finding struct{ Problem, Remedy string }

// ErrUnknown says that a call may have had its effect, or may yet have it.
var ErrUnknown = errors.New("the outcome is unknown")
