package tablestore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// watched is a table that counts what is asked of it, and knows whether it answers.
type watched struct {
	table.Table
	now   func() time.Time
	calls [callKinds]figures
	// What has failed since the last success: a database may answer reads and take no
	// writes.
	reading, writing atomic.Pointer[failure]
	// tried is when a caller was served last in spite of trouble, in ms.
	tried atomic.Int64
}

type failure struct {
	err         error // the first one
	since, last time.Time
}

// The calls that are counted.
const (
	callWrite = iota
	callRead
	callChange
	callSettle
	callScan
	callKinds
)

var callNames = [callKinds]string{"write", "read", "change", "settle", "scan"}

type figures struct{ calls, partitions, failed, unknown, microseconds atomic.Uint64 }

func watch(t table.Table, now func() time.Time) *watched { return &watched{Table: t, now: now} }

// note counts a call that has ended.
func (w *watched) note(kind, partitions int, began time.Time, err error) {
	f := &w.calls[kind]
	f.calls.Add(1)
	f.partitions.Add(uint64(partitions))
	f.microseconds.Add(uint64(max(w.now().Sub(began), 0) / time.Microsecond))
	failing := &w.writing
	if kind == callRead || kind == callScan {
		failing = &w.reading
	}
	switch {
	case err == nil:
		failing.Store(nil)
		return
	case errors.Is(err, table.ErrUnknown):
		f.unknown.Add(1)
	default:
		f.failed.Add(1)
	}
	if errors.Is(err, context.Canceled) {
		return
	}
	first, now := failing.Load(), w.now()
	next := &failure{err, now, now}
	if first != nil {
		next = &failure{first.err, first.since, now}
	}
	failing.CompareAndSwap(first, next) // else another call has told more
}

// trouble returns why the database has failed to answer for longer than patience, nil if
// it has not. One failure is none: an idle node makes its next call much later.
func (w *watched) trouble(patience time.Duration) error {
	return cmp.Or(w.unread(patience), troubleOf(&w.writing, patience))
}

// tryPause is the time between two callers who are served while the database is in trouble, as far as it can.
const tryPause = 30 * time.Second

// try reports whether a caller is to be served though there is trouble: what has failed may be one partition, as that
// of the registry, while the others answer.
func (w *watched) try() bool {
	last, now := w.tried.Load(), w.now().UnixMilli()
	return now-last >= tryPause.Milliseconds() && w.tried.CompareAndSwap(last, now)
}

// unread is trouble with reads alone.
func (w *watched) unread(patience time.Duration) error { return troubleOf(&w.reading, patience) }

func troubleOf(failing *atomic.Pointer[failure], patience time.Duration) error {
	if f := failing.Load(); f != nil && f.last.Sub(f.since) > patience {
		return fmt.Errorf("the database has not answered since %s: %w", f.since.UTC().Format(time.RFC3339), f.err)
	}
	return nil
}

func (w *watched) Write(ctx context.Context, writes []table.Write) []error {
	began := w.now()
	errs := w.Table.Write(ctx, writes)
	var err error
	for _, e := range errs {
		if err = e; e == nil {
			break // some went well: it answers
		}
	}
	w.note(callWrite, len(writes), began, err)
	return errs
}

func (w *watched) Read(ctx context.Context, reads []table.Read) ([]table.Content, error) {
	began := w.now()
	found, err := w.Table.Read(ctx, reads)
	whole := err
	for i := range reads {
		if whole = table.ReadError(err, i); whole == nil {
			break // some went well: it answers
		}
	}
	w.note(callRead, len(reads), began, whole)
	return found, err
}

func (w *watched) Change(ctx context.Context, c table.Change) (bool, error) {
	began := w.now()
	applied, err := w.Table.Change(ctx, c)
	w.note(callChange, 1, began, err)
	return applied, err
}

func (w *watched) Settle(ctx context.Context, r table.Read) ([]table.Cell, error) {
	began := w.now()
	found, err := w.Table.Settle(ctx, r)
	w.note(callSettle, 1, began, err)
	return found, err
}

func (w *watched) Scan(ctx context.Context, family byte, cursor string, limit int) ([]string, string, error) {
	began := w.now()
	ids, next, err := w.Table.Scan(ctx, family, cursor, limit)
	w.note(callScan, 1, began, err)
	return ids, next, err
}
