// Package tabletest is what every driver of package table is held to. A driver's
// own tests call [Run] on a real database or its emulator, and add the faults of
// that database.
package tabletest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// patience is how long one case may take: a database is slow at first.
const patience = 2 * time.Minute

// Run tests a driver. open returns a table for one case and has t close it; all
// cases may share one database, whatever it holds: they use partitions of their own
// in the families '1' to '9', and in table.LogFamily.
func Run(t *testing.T, open func(t *testing.T) table.Table) {
	for _, c := range []struct {
		name string
		run  func(*suite)
	}{
		{"write/latest stamp wins", (*suite).latestStampWins},
		{"write/again", (*suite).writeAgain},
		{"write/delete", (*suite).deletePlain},
		{"write/many partitions", (*suite).writeMany},
		{"write/logs", (*suite).logs},
		{"read/nothing", (*suite).readNothing},
		{"read/range", (*suite).readRange},
		{"read/limit", (*suite).readLimit},
		{"read/one kind", (*suite).readOneKind},
		{"read/all", (*suite).readAll},
		{"change/conditions", (*suite).conditions},
		{"change/all or nothing", (*suite).allOrNothing},
		{"change/without condition", (*suite).unconditional},
		{"change/empty value", (*suite).emptyValue},
		{"change/plain cells stay", (*suite).kindsApart},
		{"change/seen together", (*suite).seenTogether},
		{"change/concurrent", (*suite).concurrentChanges},
		{"change/one creates", (*suite).oneCreates},
		{"settle", (*suite).settle},
		{"any bytes", (*suite).anyBytes},
		{"limits", (*suite).limits},
		{"scan", (*suite).scan},
		{"cancelled", (*suite).cancelled},
		{"now", (*suite).now},
	} {
		t.Run(c.name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			c.run(&suite{T: t, ctx: ctx, table: open(t), prefix: rand.Text()})
		})
	}
}

// suite is one case at work.
type suite struct {
	*testing.T
	ctx    context.Context
	table  table.Table
	prefix string
}

// key returns a partition that only this case uses.
func (s *suite) key(name string) table.Key {
	return table.Key{Family: '1', ID: s.prefix + "\x00" + name}
}

func cell(name, value string) table.Cell { return table.Cell{Name: name, Value: []byte(value)} }

func absent(name string) table.Cell { return table.Cell{Name: name} }

// show writes cells as "name=value name=value".
func show(cells []table.Cell) string {
	var b strings.Builder
	for i, c := range cells {
		if i > 0 {
			b.WriteByte(' ')
		}
		fmt.Fprintf(&b, "%s=%s", c.Name, c.Value)
	}
	return b.String()
}

func (s *suite) write(w table.Write) {
	s.Helper()
	for _, err := range s.table.Write(s.ctx, []table.Write{w}) {
		if err != nil {
			s.Fatalf("write %s at %d: %v", show(w.Cells), w.Stamp, err)
		}
	}
}

func (s *suite) read(r table.Read) table.Content {
	s.Helper()
	contents, err := s.table.Read(s.ctx, []table.Read{r})
	if err != nil {
		s.Fatalf("read: %v", err)
	}
	if len(contents) != 1 {
		s.Fatalf("one read has %d contents", len(contents))
	}
	return contents[0]
}

// change carries out a change, and finds out what became of it if it must.
func (s *suite) change(c table.Change) bool {
	s.Helper()
	applied, err := s.table.Change(s.ctx, c)
	if err != nil {
		s.Fatalf("change %s: %v", show(c.Set), err)
	}
	return applied
}

// expect compares a partition with "name=value …" of its plain and guarded cells.
func (s *suite) expect(k table.Key, plain, guarded string) {
	s.Helper()
	c := s.read(table.Read{Key: k})
	if show(c.Plain) != plain || show(c.Guarded) != guarded {
		s.Errorf("the partition holds plain %q and guarded %q, want %q and %q", show(c.Plain), show(c.Guarded), plain, guarded)
	}
}

func (s *suite) readNothing() {
	s.expect(s.key("never written"), "", "")
	contents, err := s.table.Read(s.ctx, nil)
	if err != nil || len(contents) != 0 {
		s.Errorf("no reads: %d contents, %v", len(contents), err)
	}
}

func (s *suite) settle() {
	k := s.key("k")
	if cells, err := s.table.Settle(s.ctx, table.Read{Key: k}); err != nil || len(cells) != 0 {
		s.Fatalf("a partition that is not there settles to %q, %v", show(cells), err)
	}
	s.write(table.Write{Key: k, Cells: []table.Cell{cell("b", "plain")}, Stamp: 1})
	s.change(table.Change{Key: k, If: []table.Cell{absent("a")}, Set: []table.Cell{cell("a", "1"), cell("c", "3"), cell("e", "5")}})
	for _, c := range []struct {
		read table.Read
		want string
	}{
		{table.Read{Key: k}, "a=1 c=3 e=5"},
		{table.Read{Key: k, From: "b", To: "e"}, "c=3"},
		{table.Read{Key: k, From: "b", Limit: 1}, "c=3"},
	} {
		cells, err := s.table.Settle(s.ctx, c.read)
		if err != nil || show(cells) != c.want {
			s.Errorf("settle from %q to %q: %q, %v; want %q", c.read.From, c.read.To, show(cells), err, c.want)
		}
	}
}

func (s *suite) anyBytes() {
	names := []string{"\x00", "\x00\x00", "\x00\x01", "'", "a\x00", "a\x00b", "a/b", "\x7f", "\x80", "é", "\xff", "\xff\xff"}
	for _, id := range []string{"\x00", "\xff\xfe", "a\x00b", "a\x00b\x00"} {
		k := s.key(id)
		var plain, guarded []table.Cell
		for i, name := range names {
			if i%2 == 0 {
				plain = append(plain, cell(name, id+name))
			} else {
				guarded = append(guarded, cell(name, id+name))
			}
		}
		s.write(table.Write{Key: k, Cells: plain, Stamp: 1})
		if !s.change(table.Change{Key: k, If: []table.Cell{absent(names[1])}, Set: guarded}) {
			s.Fatalf("partition %q is not empty", id)
		}
		defer s.expect(k, show(plain), show(guarded)) // when all are written
		var rest []table.Cell
		for _, c := range plain {
			if c.Name >= "a\x00" && c.Name < "\x80" {
				rest = append(rest, c)
			}
		}
		if got := s.read(table.Read{Key: k, From: "a\x00", To: "\x80"}).Plain; show(got) != show(rest) {
			s.Errorf("from %q to %q: %q, want %q", "a\x00", "\x80", show(got), show(rest))
		}
	}
}

func (s *suite) limits() {
	longest := s.key("k")
	longest.ID += strings.Repeat("k", table.MaxKey-1-len(longest.ID))
	large := cell("large", strings.Repeat("v", table.MaxCell-len("large")))
	s.write(table.Write{Key: longest, Cells: []table.Cell{large}, Stamp: 1})
	s.change(table.Change{Key: longest, If: []table.Cell{absent("large")}, Set: []table.Cell{large}})
	s.expect(longest, show([]table.Cell{large}), show([]table.Cell{large}))
	// A large value can also be a condition.
	if !s.change(table.Change{Key: longest, If: []table.Cell{large}, Set: []table.Cell{cell("large", "1")}}) {
		s.Error("a value as large as may be is not found as it was set")
	}

	many := s.key("many")
	cells := make([]table.Cell, table.MaxWrite)
	var names []string
	for i := range cells {
		cells[i] = cell(fmt.Sprintf("%04d", i), "v")
		names = append(names, cells[i].Name)
	}
	s.write(table.Write{Key: many, Cells: cells, Stamp: 1})
	s.change(table.Change{Key: many, If: []table.Cell{absent("0000")}, Set: cells})
	s.expect(many, show(cells), show(cells))
	if !s.change(table.Change{Key: many, If: cells[:1], Delete: names}) {
		s.Error("the condition of a large change does not hold")
	}
	s.expect(many, show(cells), "")
}

func (s *suite) scan() {
	const n, limit = 53, 10
	want := make(map[string]bool)
	for i := range n {
		k := table.Key{Family: '2', ID: fmt.Sprintf("%s/%02d", s.prefix, i)}
		want[k.ID] = true
		if i%2 == 0 {
			s.write(table.Write{Key: k, Cells: []table.Cell{cell("a", "1"), cell("b", "1"), cell("c", "1")}, Stamp: 1})
		}
		if i%3 != 0 {
			continue
		}
		s.change(table.Change{Key: k, If: []table.Cell{absent("d")}, Set: []table.Cell{cell("d", "1"), cell("e", "1")}})
	}
	for id := range want {
		var i int
		fmt.Sscanf(id[len(id)-2:], "%d", &i)
		if i%2 != 0 && i%3 != 0 {
			delete(want, id) // nothing was written there
		}
	}
	s.write(table.Write{Key: table.Key{Family: '3', ID: s.prefix + "/other"}, Cells: []table.Cell{cell("a", "1")}, Stamp: 1})

	seen := make(map[string]int)
	for cursor, calls := "", 0; ; calls++ {
		ids, next, err := s.table.Scan(s.ctx, '2', cursor, limit)
		if err != nil {
			s.Fatal(err)
		}
		if len(ids) > limit {
			s.Fatalf("%d partitions, limit %d", len(ids), limit)
		}
		for _, id := range ids {
			if strings.HasPrefix(id, s.prefix) { // others may use the database too
				seen[id]++
			}
		}
		if next == "" {
			break
		}
		if next == cursor {
			s.Fatal("the cursor stands still")
		}
		cursor = next
	}
	for id := range want {
		if seen[id] != 1 {
			s.Errorf("partition %q was returned %d times", id, seen[id])
		}
		delete(seen, id)
	}
	for id := range seen {
		s.Errorf("partition %q was returned, but never written", id)
	}
}

// cancelled holds that an error says whether the call had an effect.
func (s *suite) cancelled() {
	ctx, cancel := context.WithCancel(s.ctx)
	cancel()
	k := s.key("k")
	errs := s.table.Write(ctx, []table.Write{{Key: k, Cells: []table.Cell{cell("p", "1")}, Stamp: 1}})
	if len(errs) != 1 || errs[0] == nil {
		s.Fatalf("a cancelled write: %v", errs)
	}
	applied, err := s.table.Change(ctx, table.Change{Key: k, If: []table.Cell{absent("g")}, Set: []table.Cell{cell("g", "1")}})
	if err == nil || applied {
		s.Fatalf("a cancelled change: %v, %v", applied, err)
	}
	if _, err := s.table.Read(ctx, []table.Read{{Key: k}}); err == nil {
		s.Error("a cancelled read has no error")
	}
	if _, err := s.table.Settle(ctx, table.Read{Key: k}); err == nil {
		s.Error("a cancelled settling has no error")
	}
	guarded, settleErr := s.table.Settle(s.ctx, table.Read{Key: k})
	if settleErr != nil {
		s.Fatal(settleErr)
	}
	if !errors.Is(err, table.ErrUnknown) && len(guarded) > 0 {
		s.Errorf("the change had an effect, though its error said none: %v", err)
	}
	if plain := s.read(table.Read{Key: k}).Plain; !errors.Is(errs[0], table.ErrUnknown) && len(plain) > 0 {
		s.Errorf("the write had an effect, though its error said none: %v", errs[0])
	}
	s.write(table.Write{Key: k, Cells: []table.Cell{cell("p", "1")}, Stamp: 1}) // sent again, it is sure
	if got := show(s.read(table.Read{Key: k}).Plain); got != "p=1" {
		s.Errorf("the write that was sent again left %q", got)
	}
}

func (s *suite) now() {
	first, err := s.table.Now(s.ctx)
	if err != nil {
		s.Fatal(err)
	}
	second, err := s.table.Now(s.ctx)
	if err != nil {
		s.Fatal(err)
	}
	start, err := s.table.LastStart(s.ctx)
	if err != nil {
		s.Fatal(err)
	}
	if again, err := s.table.LastStart(s.ctx); again != start || err != nil {
		s.Errorf("the last start is %d, then %d without one, %v", start, again, err)
	}
	// Servers may differ a little.
	if first.IsZero() || second.Before(first.Add(-time.Minute)) {
		s.Errorf("the database's time is %v, then %v", first, second)
	}
}
