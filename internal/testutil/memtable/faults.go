package memtable

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Method is a method of table.Table.
type Method int

// The methods that can fail.
const (
	Write Method = iota + 1
	Read
	Change
	Settle
	Scan
	Now
	LastStart
)

// Call is what a Table was asked to do: one write, one read or one change. What it
// points at is not to be changed.
type Call struct {
	Method Method
	Write  *table.Write
	Read   *table.Read // of Read and Settle
	Change *table.Change
}

// Fault is what becomes of a call. Of a read, any fault is an error.
type Fault int

const (
	// None: it takes effect, and the caller is told so.
	None Fault = iota
	// Refuse: it has no effect, and the caller is told so.
	Refuse
	// Lose: it has no effect, but the caller is told that nobody knows.
	Lose
	// LoseAnswer: it takes effect, but the caller is told that nobody knows.
	LoseAnswer
	// Late: the caller is told that nobody knows, and it takes effect when Deliver
	// is called; a change at the latest when this Table settles its partition.
	Late
	// Repeat: as None, but a write comes a second time when Deliver is called.
	Repeat
)

var errRefused = errors.New("told to refuse")

// Torn says how a read sees one partition: its plain and its guarded cells are not
// read at the same moment.
type Torn struct {
	PlainFirst bool
	// Between is called between the two, nil for no time between them.
	Between func()
}

type faults struct {
	fail     func(Call) Fault
	answered func(Call)
	tear     func(table.Read) Torn
}

// Fail has f say what becomes of each call of this Table from now on; nil ends the
// faults. f is asked before the call takes effect, with no lock held: it may wait,
// and so hold the call back. Writes of one call are asked for singly, in order.
func (t *Table) Fail(f func(Call) Fault) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.faults.fail = f
}

// Answered has f called after a call took effect and before its caller learns of
// it; f may wait.
func (t *Table) Answered(f func(Call)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.faults.answered = f
}

// Tear has f say how this Table's reads see partitions.
func (t *Table) Tear(f func(table.Read) Torn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.faults.tear = f
}

// Checkpoint returns a function that has the database lose all that it acknowledges until that is called, and
// calls that are under way then their answers.
func (t *Table) Checkpoint() (lose func()) {
	return t.CheckpointOf(func(table.Key) bool { return true })
}

// CheckpointOf is Checkpoint for some partitions: servers that die forget different times.
func (t *Table) CheckpointOf(forgets func(table.Key) bool) (lose func()) {
	t.data.mu.Lock()
	defer t.data.mu.Unlock()
	partitions, buried := make(map[table.Key]*partition), make(map[table.Key][]dead)
	for k, p := range t.data.partitions {
		partitions[k] = &partition{plain: maps.Clone(p.plain), guarded: maps.Clone(p.guarded)}
	}
	for k, all := range t.data.dead {
		buried[k] = slices.Clone(all)
	}
	return func() {
		t.data.mu.Lock()
		defer t.data.mu.Unlock()
		keep(partitions, t.data.partitions, forgets)
		keep(buried, t.data.dead, forgets)
		t.data.partitions, t.data.dead = partitions, buried
		t.data.deaths.Add(1)
		t.data.started.Store(max(t.data.started.Load()+1, t.data.now().Unix()))
	}
}

// Die has the database, which some Tables share, refuse their calls for a while, and then have lost what lose
// takes.
func Die(lose func(), away time.Duration, ways ...*Table) {
	for _, t := range ways {
		t.Fail(func(Call) Fault { return Refuse })
	}
	time.Sleep(away)
	lose()
	for _, t := range ways {
		t.Fail(nil)
	}
}

// keep gives the partitions that forget nothing their present state.
func keep[V any](old, now map[table.Key]V, forgets func(table.Key) bool) {
	maps.DeleteFunc(old, func(k table.Key, _ V) bool { return !forgets(k) })
	for k, v := range now {
		if !forgets(k) {
			old[k] = v
		}
	}
}

// Late returns how many writes and changes of this Table wait to be delivered.
func (t *Table) Late() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.late)
}

// Deliver has the i-th of the late calls take effect, if it still can.
func (t *Table) Deliver(i int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.deliver(i)
}

func (t *Table) deliver(i int) {
	effect := t.late[i]
	t.late = append(t.late[:i:i], t.late[i+1:]...)
	t.data.mu.Lock()
	defer t.data.mu.Unlock()
	effect()
}

// DeliverAll has all late calls take effect, the last one first.
func (t *Table) DeliverAll() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for len(t.late) > 0 {
		t.deliver(len(t.late) - 1)
	}
}

// dropLate has late calls never take effect.
func (t *Table) dropLate() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.late, t.unsure = nil, nil
}

func (t *Table) fault(c Call) Fault {
	t.mu.Lock()
	fail := t.faults.fail
	t.mu.Unlock()
	if fail == nil {
		return None
	}
	return fail(c)
}

func (t *Table) answer(c Call) {
	t.mu.Lock()
	answered := t.faults.answered
	t.mu.Unlock()
	if answered != nil {
		answered(c)
	}
}

func (t *Table) tear(r table.Read) Torn {
	t.mu.Lock()
	tear := t.faults.tear
	t.mu.Unlock()
	if tear == nil {
		return Torn{}
	}
	return tear(r)
}

// run carries out a write or a change, or fails as it is told. effect runs under
// data.mu.
func (t *Table) run(c Call, fault Fault, effect func()) error {
	switch fault {
	case Refuse:
		return errRefused
	case Lose:
		return fmt.Errorf("%w: told to lose the call", table.ErrUnknown)
	case Late:
		t.delay(effect)
		return fmt.Errorf("%w: told to be late", table.ErrUnknown)
	}
	t.data.mu.Lock()
	effect()
	deaths := t.data.deaths.Load()
	t.data.mu.Unlock()
	if fault == Repeat && c.Method == Write {
		t.delay(effect)
	}
	t.answer(c)
	if fault == LoseAnswer || t.data.deaths.Load() > deaths {
		return fmt.Errorf("%w: told to lose the answer", table.ErrUnknown)
	}
	return nil
}

func (t *Table) delay(effect func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.late = append(t.late, effect)
}
