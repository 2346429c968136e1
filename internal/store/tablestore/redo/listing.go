package redo

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// listKey is the partition that lists all logs. Every read looks at it, since somebody may have
// begun a log, or closed one. So the whole list is in the partition's head: one cell costs a database
// less than one for each log, of which it would remember those that were deleted for days.
var listKey = table.Key{Family: family}

// mostLogs bounds the list, for it has to fit into a cell. So many are there only if nodes die
// faster than others close their logs: then nobody begins one for new writes. Some more may be needed
// to close logs. Only tests have fewer.
var mostLogs = 1000

// state is how far a log has come. It only goes on, unless the database has lost something.
type state byte

const (
	// open: its node writes it.
	open state = iota
	// closing: what is written to it from now on was acknowledged to nobody.
	closing
	// carried: all that it held is in the partitions themselves, and nobody needs it.
	carried
)

// entry is what the list tells of a log.
type entry struct {
	state state
	// Segments before this one are deleted.
	oldest uint64
	// done is the last record of which all is carried out, as of those before it.
	done uint64
	// seen is a record that was there before the log was closed. Of one that is carried
	// out, the last.
	seen uint64
	// kept is the first segment from which on all were there when the log was closed: so it can be carried out
	// again from there. Older ones were given up, and may be deleted.
	kept  uint64
	owner string // who writes it; see Config.Owner
}

// first returns the first segment with records that are not carried out.
func (e *entry) first() uint64 { return segmentOf(e.done + 1) }

// closed returns the entry of a log that is being closed; see there.
func (e entry) closed(seen, kept uint64) entry {
	e.state, e.seen, e.kept = closing, seen, kept
	return e
}

// list is the list as it was read.
type list struct {
	head   *guard.Head
	logs   map[string]entry // by their ids
	struck uint64           // how many logs were struck off
	// started is the last start of a server of the database that closed logs were looked at for; see reopen.
	started uint64
}

const listFormat = 1

func (l *list) encode() []byte {
	b := binary.AppendUvarint(binary.AppendUvarint([]byte{listFormat}, l.struck), l.started)
	for _, id := range slices.Sorted(maps.Keys(l.logs)) {
		e := l.logs[id]
		b = append(fields.AppendText(b, id), byte(e.state))
		for _, n := range []uint64{e.oldest, e.done, e.seen, e.kept} {
			b = binary.AppendUvarint(b, n)
		}
		b = fields.AppendText(b, e.owner)
	}
	return b
}

func parseList(cells []table.Cell) (list, error) {
	head, err := guard.Find(cells)
	if err != nil || !head.Exists() {
		return list{head: head, logs: make(map[string]entry)}, err
	}
	l, err := decodeList(head.Body)
	l.head = head
	return l, err
}

func decodeList(b []byte) (list, error) {
	r := fields.Read(b, listFormat)
	l := list{struck: r.Uvarint(), started: r.Uvarint(), logs: make(map[string]entry)}
	for r.More() {
		id, e := r.Text(), entry{state: state(r.Byte()), oldest: r.Uvarint(), done: r.Uvarint(), seen: r.Uvarint(), kept: r.Uvarint(), owner: r.Text()}
		r.Require(e.state <= carried && e.oldest <= e.first() && (e.state == open || e.oldest <= e.kept))
		l.logs[id] = e
	}
	if err := r.Err(); err != nil {
		return list{}, fmt.Errorf("the list of logs: %w", err)
	}
	return l, nil
}

// reopen has all closed logs be carried out once more, if a server of the database has started
// since that was done last, and reports whether there are any. The partitions may lack what the list says that
// they have. What was carried out long before is struck off.
func (l *list) reopen(started uint64) (any bool) {
	if l.started >= started {
		return false
	}
	l.started = started
	for id, e := range l.logs {
		if e.state != open {
			e.state, e.done = closing, e.kept*perSegment
			l.logs[id], any = e, true
		}
	}
	return any
}

var errFull = errors.New("too many logs are yet to be closed")

// enlist puts a new log on the list. After an error that is not table.ErrUnknown it never will be
// there.
func (t *Table) enlist(ctx context.Context, id string, e entry) error {
	listed, err := t.relist(ctx, func(l *list) bool {
		full := len(l.logs) >= mostLogs+mostLogs/5
		l.logs[id] = e
		return !full
	})
	if err == nil && !listed {
		err = errFull
	}
	return err
}

// amend changes what the list tells of a log, if that still is what was read, and reports whether it
// did.
func (t *Table) amend(ctx context.Context, id string, read, next entry) (bool, error) {
	return t.relist(ctx, func(l *list) bool {
		if l.logs[id] != read {
			return false
		}
		l.logs[id] = next
		return true
	})
}

// strike takes a log off the list.
func (t *Table) strike(ctx context.Context, id string) error {
	_, err := t.relist(ctx, func(l *list) bool {
		_, there := l.logs[id]
		delete(l.logs, id)
		l.struck++
		return there
	})
	return err
}

// relist changes the list. alter may be called several times, as long as others are quicker; if it
// returns false all stays as it is.
func (t *Table) relist(ctx context.Context, alter func(*list) bool) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	began := time.Now()
	t.mu.Lock()
	started := t.started
	t.mu.Unlock()
	select {
	case t.listing <- struct{}{}: // a guard.Writer knows what became of one change at a time
		defer func() { <-t.listing }()
	case <-ctx.Done():
		return false, fmt.Errorf("change the list of logs: %w", ctx.Err())
	}
	for try := 0; ; try++ {
		if err := table.Pause(ctx, try); err != nil {
			return false, fmt.Errorf("change the list of logs: %w", err)
		}
		if time.Since(began) > longSilence { // why it is to be changed may not hold any more
			now, err := t.Table.LastStart(ctx)
			if err != nil {
				return false, err
			}
			if now != started {
				t.mu.Lock()
				t.looked = t.looked.Add(-longSilence) // the next look asks too, and does what is to be done
				t.mu.Unlock()
				return false, errForgot
			}
		}
		contents, err := t.Table.Read(ctx, []table.Read{guard.HeadRead(listKey)})
		if err != nil {
			return false, err
		}
		found, err := parseList(contents[0].Guarded)
		if err != nil {
			return false, err
		}
		if found.reopen(started); !alter(&found) {
			return false, nil
		}
		switch _, err = t.lister.Change(ctx, found.head, found.encode(), table.Change{Key: listKey}); {
		case err == nil:
			return true, nil
		case !errors.Is(err, guard.ErrMoved):
			return false, fmt.Errorf("change the list of logs: %w", err)
		}
	}
}
