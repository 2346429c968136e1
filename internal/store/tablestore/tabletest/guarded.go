package tabletest

import (
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

func (s *suite) conditions() {
	k := s.key("k")
	present := []table.Cell{cell("a", "1"), cell("b", "2")}
	if !s.change(table.Change{Key: k, If: []table.Cell{absent("a"), absent("b")}, Set: present}) {
		s.Fatal("cells that are absent are not found absent")
	}
	for _, c := range []struct {
		name string
		when []table.Cell
		want bool
	}{
		{"equal", []table.Cell{cell("a", "1")}, true},
		{"all equal", present, true},
		{"absent", []table.Cell{absent("c")}, true},
		{"equal and absent", []table.Cell{cell("b", "2"), absent("c")}, true},
		{"other value", []table.Cell{cell("a", "2")}, false},
		{"value and more", []table.Cell{cell("a", "10")}, false},
		{"one of two", []table.Cell{cell("a", "1"), cell("b", "1")}, false},
		{"absent, but there", []table.Cell{absent("a")}, false},
		{"there, but absent", []table.Cell{cell("c", "1")}, false},
		{"one there, one not", []table.Cell{cell("a", "1"), absent("b")}, false},
		{"empty, but absent", []table.Cell{cell("c", "")}, false},
		{"empty, but not", []table.Cell{cell("a", "")}, false},
	} {
		// The changed cell is none of those in the condition.
		if got := s.change(table.Change{Key: k, If: c.when, Set: []table.Cell{cell("x", c.name)}}); got != c.want {
			s.Errorf("%s: applied %v, want %v", c.name, got, c.want)
		}
		x := show(s.read(table.Read{Key: k, From: "x"}).Guarded)
		if (x == "x="+c.name) != c.want {
			s.Errorf("%s: applied %v, but the partition holds %q", c.name, c.want, x)
		}
	}
}

func (s *suite) allOrNothing() {
	k := s.key("k")
	s.change(table.Change{Key: k, If: []table.Cell{absent("a")}, Set: []table.Cell{cell("a", "1"), cell("b", "1"), cell("c", "1")}})
	if s.change(table.Change{Key: k, If: []table.Cell{cell("c", "2")}, Set: []table.Cell{cell("a", "2"), cell("d", "2")}, Delete: []string{"b"}}) {
		s.Error("a change was applied against its condition")
	}
	s.expect(k, "", "a=1 b=1 c=1")
	if !s.change(table.Change{Key: k, If: []table.Cell{cell("c", "1")}, Set: []table.Cell{cell("a", "2"), cell("d", "2")}, Delete: []string{"b", "never set"}}) {
		s.Error("a change was not applied though its condition holds")
	}
	s.expect(k, "", "a=2 c=1 d=2")
	if !s.change(table.Change{Key: k, If: []table.Cell{cell("a", "2")}, Delete: []string{"a", "c", "d"}}) {
		s.Error("the last cells were not deleted")
	}
	s.expect(k, "", "")
	if !s.change(table.Change{Key: k, If: []table.Cell{absent("a")}, Set: []table.Cell{cell("a", "3")}}) {
		s.Error("a deleted cell is not absent")
	}
	s.expect(k, "", "a=3")
}

func (s *suite) unconditional() {
	k := s.key("k")
	for i := range 2 {
		if !s.change(table.Change{Key: k, Set: []table.Cell{cell("a", fmt.Sprint(i))}}) {
			s.Error("a change without a condition was not applied")
		}
		s.expect(k, "", fmt.Sprint("a=", i))
	}
	if !s.change(table.Change{Key: k, Delete: []string{"a"}}) {
		s.Error("a deletion without a condition was not applied")
	}
	s.expect(k, "", "")
}

// emptyValue holds that what was read can be a condition: a value that is empty is
// not nil.
func (s *suite) emptyValue() {
	k := s.key("k")
	s.change(table.Change{Key: k, If: []table.Cell{absent("a")}, Set: []table.Cell{cell("a", "")}})
	for what, read := range map[string]func() []table.Cell{
		"read": func() []table.Cell { return s.read(table.Read{Key: k, To: "b"}).Guarded },
		"settled": func() []table.Cell {
			cells, err := s.table.Settle(s.ctx, table.Read{Key: k, To: "b"})
			if err != nil {
				s.Fatal(err)
			}
			return cells
		},
	} {
		cells := read()
		if len(cells) != 1 || cells[0].Value == nil {
			s.Fatalf("%s: %#v, want one cell with a value that is empty, not nil", what, cells)
		}
		if !s.change(table.Change{Key: k, If: cells, Set: []table.Cell{cell("b", what)}}) {
			s.Errorf("%s: an empty value is not found", what)
		}
	}
	if s.change(table.Change{Key: k, If: []table.Cell{absent("a")}, Set: []table.Cell{cell("b", "1")}}) {
		s.Error("a cell with an empty value is found absent")
	}
	s.write(table.Write{Key: k, Cells: []table.Cell{cell("p", "")}, Stamp: 1})
	if got := show(s.read(table.Read{Key: k}).Plain); got != "p=" {
		s.Errorf("a plain cell with an empty value: %q", got)
	}
}

func (s *suite) kindsApart() {
	k := s.key("k")
	s.write(table.Write{Key: k, Cells: []table.Cell{cell("p", "1")}, Stamp: 1})
	if !s.change(table.Change{Key: k, If: []table.Cell{absent("g")}, Set: []table.Cell{cell("g", "1")}}) {
		s.Fatal("a plain cell stands in the way of a change")
	}
	s.write(table.Write{Key: k, Cells: []table.Cell{cell("p", "2")}, Stamp: 2})
	s.expect(k, "p=2", "g=1")
	if !s.change(table.Change{Key: k, If: []table.Cell{cell("g", "1")}, Delete: []string{"g"}}) {
		s.Error("a guarded cell is not found beside a plain one")
	}
	s.expect(k, "p=2", "")
	s.change(table.Change{Key: k, If: []table.Cell{absent("g")}, Set: []table.Cell{cell("g", "3")}})
	s.write(table.Write{Key: k, Cells: []table.Cell{absent("p")}, Stamp: 3, Delete: true})
	s.expect(k, "", "g=3")
}

// counted raises the number that the cells a and b of k both hold, if no other does
// so meanwhile, and signs for it. It reports whether it did.
func (s *suite) counted(k table.Key, by string) (bool, error) {
	contents, err := s.table.Read(s.ctx, []table.Read{{Key: k, To: "by"}})
	if err != nil {
		return false, err
	}
	cells, n := contents[0].Guarded, 0
	when := []table.Cell{absent("a")}
	if len(cells) > 0 {
		n, _ = strconv.Atoi(string(cells[0].Value))
		when = cells[:1]
	}
	next := fmt.Sprint(n + 1)
	applied, err := s.table.Change(s.ctx, table.Change{Key: k, If: when, Set: []table.Cell{cell("a", next), cell("b", next), cell("by-"+next, by)}})
	if errors.Is(err, table.ErrUnknown) {
		settled, err := s.table.Settle(s.ctx, table.Read{Key: k, From: "by-" + next, To: "by-" + next + "\x00"})
		return len(settled) == 1 && string(settled[0].Value) == by, err
	}
	return applied, err
}

// concurrentChanges counts with conditional changes from many sides: each that was
// applied counts, no other does.
func (s *suite) concurrentChanges() {
	const writers, each = 8, 8
	k := s.key("k")
	var wg sync.WaitGroup
	for w := range writers {
		wg.Go(func() {
			for i := range each {
				for done := false; !done && !s.Failed(); {
					var err error
					if done, err = s.counted(k, fmt.Sprint(w, "/", i)); err != nil {
						s.Errorf("writer %d: %v", w, err)
					}
				}
			}
		})
	}
	wg.Wait()
	if s.Failed() {
		return
	}
	cells := s.read(table.Read{Key: k}).Guarded
	if want := fmt.Sprint(writers * each); string(cells[0].Value) != want || string(cells[1].Value) != want {
		s.Errorf("counted %s, want %s", show(cells[:2]), want)
	}
	by := make(map[string]int)
	for _, c := range cells[2:] {
		by[string(c.Value)]++
	}
	if len(cells) != 2+writers*each || len(by) != writers*each {
		s.Errorf("%d changes by %d different ones, want %d", len(cells)-2, len(by), writers*each)
	}
}

// seenTogether reads cells that always change together, while they do. What is
// read never goes back.
func (s *suite) seenTogether() {
	const changes, readers = 30, 3
	k := s.key("k")
	var ended atomic.Bool
	var wg sync.WaitGroup
	var latest atomic.Int64 // seen by any reader that has its answer
	for range readers {
		wg.Go(func() {
			for !ended.Load() && !s.Failed() {
				before := latest.Load()
				contents, err := s.table.Read(s.ctx, []table.Read{{Key: k, To: "by"}})
				if err != nil {
					s.Error(err)
					return
				}
				cells := contents[0].Guarded
				if len(cells) == 0 && before == 0 {
					continue
				}
				if len(cells) != 2 || string(cells[0].Value) != string(cells[1].Value) {
					s.Errorf("read %q, which never stood there together", show(cells))
					return
				}
				n, _ := strconv.ParseInt(string(cells[0].Value), 10, 64)
				if n < before {
					s.Errorf("read %d after %d", n, before)
				}
				for seen := latest.Load(); n > seen && !latest.CompareAndSwap(seen, n); seen = latest.Load() {
				}
			}
		})
	}
	for i := range changes {
		for done := false; !done && !s.Failed(); {
			var err error
			if done, err = s.counted(k, fmt.Sprint(i)); err != nil {
				s.Error(err)
			}
		}
	}
	ended.Store(true)
	wg.Wait()
}

// oneCreates has many create the same cell: one succeeds.
func (s *suite) oneCreates() {
	for round := range 5 {
		k := s.key(fmt.Sprint(round))
		var created atomic.Int32
		var wg sync.WaitGroup
		for w := range 6 {
			wg.Go(func() {
				me := cell("a", fmt.Sprint(w))
				applied, err := s.table.Change(s.ctx, table.Change{Key: k, If: []table.Cell{absent("a")}, Set: []table.Cell{me}})
				if errors.Is(err, table.ErrUnknown) {
					var settled []table.Cell
					settled, err = s.table.Settle(s.ctx, table.Read{Key: k})
					applied = show(settled) == show([]table.Cell{me})
				}
				if err != nil {
					s.Error(err)
				}
				if applied {
					created.Add(1)
				}
			})
		}
		wg.Wait()
		if n := created.Load(); n != 1 {
			s.Errorf("round %d: %d created the cell", round, n)
		}
	}
}
