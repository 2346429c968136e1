package tabletest

import (
	"fmt"
	"slices"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

func (s *suite) latestStampWins() {
	k := s.key("k")
	s.write(table.Write{Key: k, Cells: []table.Cell{cell("a", "new"), cell("b", "old")}, Stamp: 2_000_000})
	s.write(table.Write{Key: k, Cells: []table.Cell{cell("a", "late"), cell("c", "late")}, Stamp: 1_999_999})
	s.write(table.Write{Key: k, Cells: []table.Cell{cell("b", "new")}, Stamp: 2_000_001})
	s.expect(k, "a=new b=new c=late", "")
	// Stamps are times: real ones.
	const today = 1_800_000_000_000_000
	for i := range int64(20) {
		s.write(table.Write{Key: k, Cells: []table.Cell{cell("d", fmt.Sprint(i))}, Stamp: today + i})
	}
	s.write(table.Write{Key: k, Cells: []table.Cell{cell("d", "late")}, Stamp: today + 18})
	s.expect(k, "a=new b=new c=late d=19", "")
}

func (s *suite) writeAgain() {
	k := s.key("k")
	first := table.Write{Key: k, Cells: []table.Cell{cell("a", "1")}, Stamp: 1}
	s.write(first)
	s.write(first)
	s.expect(k, "a=1", "")
	s.write(table.Write{Key: k, Cells: []table.Cell{cell("a", "2")}, Stamp: 2})
	s.write(first)
	s.expect(k, "a=2", "")
}

// deletePlain does not ask that an older write stays without effect which comes
// after a deletion: nothing need be left that could stop it.
func (s *suite) deletePlain() {
	k := s.key("k")
	s.write(table.Write{Key: k, Cells: []table.Cell{cell("a", "1"), cell("b", "1"), cell("c", "1")}, Stamp: 10})
	s.write(table.Write{Key: k, Cells: []table.Cell{cell("c", "2")}, Stamp: 30})
	s.write(table.Write{Key: k, Cells: []table.Cell{absent("a"), absent("c"), absent("never written")}, Stamp: 20, Delete: true})
	s.expect(k, "b=1 c=2", "")
	s.write(table.Write{Key: k, Cells: []table.Cell{cell("a", "3")}, Stamp: 40})
	s.expect(k, "a=3 b=1 c=2", "")
	s.write(table.Write{Key: k, Cells: []table.Cell{absent("a"), absent("b"), absent("c")}, Stamp: 40, Delete: true})
	s.expect(k, "", "")

	s.write(table.Write{Key: k, Cells: []table.Cell{cell("a", "1"), cell("b", "1"), cell("d", "1"), cell("e", "1")}, Stamp: 50})
	s.write(table.Write{Key: k, Cells: []table.Cell{absent("b"), absent("c"), absent("d")}, Stamp: 60, Delete: true, Between: true})
	s.expect(k, "a=1 e=1", "")
	s.write(table.Write{Key: k, Cells: []table.Cell{cell("c", "2")}, Stamp: 70})
	s.expect(k, "a=1 c=2 e=1", "")
	if !s.table.Apart() {
		return
	}
	k.Family = '4'
	s.write(table.Write{Key: k, Cells: []table.Cell{cell("a", "1"), cell("b", "1"), cell("c", "1")}, Stamp: 50})
	s.write(table.Write{Key: k, Cells: []table.Cell{absent("a"), absent("b")}, Stamp: 60, Delete: true, Between: true})
	s.write(table.Write{Key: k, Cells: []table.Cell{cell("a", "late"), cell("aa", "late")}, Stamp: 55})
	s.expect(k, "c=1", "")
}

// logs: partitions of table.LogFamily are like others, and together with them.
func (s *suite) logs() {
	log, other := s.key("k"), s.key("k")
	log.Family = table.LogFamily
	errs := s.table.Write(s.ctx, []table.Write{
		{Key: log, Cells: []table.Cell{cell("a", "log"), cell("b", "log")}, Stamp: 1}, {Key: other, Cells: []table.Cell{cell("a", "1")}, Stamp: 1},
	})
	if errs != nil {
		s.Fatal(errs)
	}
	s.change(table.Change{Key: log, Set: []table.Cell{cell("list", "1")}})
	contents, err := s.table.Read(s.ctx, []table.Read{{Key: log}, {Key: other}})
	if err != nil || show(contents[0].Plain) != "a=log b=log" || show(contents[0].Guarded) != "list=1" || show(contents[1].Plain) != "a=1" {
		s.Errorf("a log and another partition: %v, %v", contents, err)
	}
	for cursor, found := "", false; ; {
		ids, next, err := s.table.Scan(s.ctx, log.Family, cursor, 100)
		if err != nil {
			s.Fatal(err)
		}
		if found = found || slices.Contains(ids, log.ID); next == "" {
			if !found {
				s.Errorf("the log %q is not among its family", log.ID)
			}
			break
		}
		cursor = next
	}
	s.write(table.Write{Key: log, Cells: []table.Cell{absent("a"), absent("b")}, Stamp: table.MaxStamp, Delete: true})
	s.expect(log, "", "list=1")
	s.expect(other, "a=1", "")
}

// writeMany writes and reads many partitions with one call each.
func (s *suite) writeMany() {
	const partitions, cells = 300, 3
	var writes []table.Write
	var reads []table.Read
	for i := range partitions {
		w := table.Write{Key: s.key(fmt.Sprint("p", i)), Stamp: 1}
		for j := range cells {
			w.Cells = append(w.Cells, cell(fmt.Sprint("c", j), fmt.Sprint(i, "/", j)))
		}
		writes = append(writes, w)
		reads = append(reads, table.Read{Key: w.Key})
	}
	if errs := s.table.Write(s.ctx, writes); errs != nil {
		s.Fatalf("all went well, but there are errors: %v", errs)
	}
	contents, err := s.table.Read(s.ctx, reads)
	if err != nil || len(contents) != partitions {
		s.Fatalf("%d contents, %v", len(contents), err)
	}
	for i, c := range contents {
		if show(c.Plain) != show(writes[i].Cells) || len(c.Guarded) != 0 {
			s.Fatalf("partition %d holds %q, want %q", i, show(c.Plain), show(writes[i].Cells))
		}
	}
	// One partition may be written and read twice in a call.
	twice := []table.Write{
		{Key: writes[0].Key, Cells: []table.Cell{cell("x", "1")}, Stamp: 2},
		{Key: writes[0].Key, Cells: []table.Cell{cell("x", "2"), cell("y", "2")}, Stamp: 3},
	}
	if errs := s.table.Write(s.ctx, twice); errs != nil {
		s.Fatal(errs)
	}
	contents, err = s.table.Read(s.ctx, []table.Read{{Key: writes[0].Key, From: "x", To: "y"}, {Key: writes[0].Key, From: "y"}})
	if err != nil || show(contents[0].Plain) != "x=2" || show(contents[1].Plain) != "y=2" {
		s.Errorf("two parts of a partition: %v, %v", contents, err)
	}
}

// fill writes the cells "0-plain" to "9-plain" and "0-guarded" to "9-guarded".
func (s *suite) fill(k table.Key) {
	var plain, guarded []table.Cell
	for i := range 10 {
		plain = append(plain, cell(fmt.Sprintf("%d-plain", i), fmt.Sprint(i)))
		guarded = append(guarded, cell(fmt.Sprintf("%d-guarded", i), fmt.Sprint(i)))
	}
	s.write(table.Write{Key: k, Cells: plain, Stamp: 1})
	s.change(table.Change{Key: k, If: []table.Cell{absent("0-guarded")}, Set: guarded})
}

func (s *suite) readRange() {
	k := s.key("k")
	s.fill(k)
	for _, c := range []struct{ from, to, plain, guarded string }{
		{"8", "", "8-plain=8 9-plain=9", "8-guarded=8 9-guarded=9"},
		{"", "2", "0-plain=0 1-plain=1", "0-guarded=0 1-guarded=1"},
		{"3-guarded", "4-guarded", "3-plain=3", "3-guarded=3"},
		{"3-guarded", "3-guarded\x00", "", "3-guarded=3"},
		{"3-guarded\x00", "4-plain", "3-plain=3", "4-guarded=4"},
		{"x", "", "", ""},
	} {
		got := s.read(table.Read{Key: k, From: c.from, To: c.to})
		if show(got.Plain) != c.plain || show(got.Guarded) != c.guarded {
			s.Errorf("from %q to %q: plain %q, guarded %q; want %q, %q", c.from, c.to, show(got.Plain), show(got.Guarded), c.plain, c.guarded)
		}
	}
}

func (s *suite) readLimit() {
	k := s.key("k")
	s.fill(k)
	got := s.read(table.Read{Key: k, From: "1", To: "9", Limit: 2})
	if show(got.Plain) != "1-plain=1 2-plain=2" || show(got.Guarded) != "1-guarded=1 2-guarded=2" {
		s.Errorf("the first two of each: plain %q, guarded %q", show(got.Plain), show(got.Guarded))
	}
}

// readOneKind asks for plain and for guarded cells alone: what is not wanted is missing only
// where that saves a request.
func (s *suite) readOneKind() {
	k := s.key("k")
	s.fill(k)
	reads := []table.Read{{Key: k, From: "9", Plain: true}, {Key: k, From: "9", Guarded: true}, {Key: k, From: "9"}}
	contents, err := s.table.Read(s.ctx, reads)
	if err != nil {
		s.Fatal(err)
	}
	for i, r := range reads {
		plain, guarded := show(contents[i].Plain), show(contents[i].Guarded)
		if !r.Guarded && plain != "9-plain=9" || !r.Plain && guarded != "9-guarded=9" || s.table.Apart() && (r.Plain && guarded != "" || r.Guarded && plain != "") {
			s.Errorf("read %d: plain %q, guarded %q", i, plain, guarded)
		}
	}
}

// readAll reads a partition that is larger than a driver's pages are likely to be.
func (s *suite) readAll() {
	k := s.key("k")
	var all []table.Cell
	for i := range 12 * table.MaxWrite {
		all = append(all, cell(fmt.Sprintf("%05d", i), "v"))
	}
	for i := 0; i < len(all); i += table.MaxWrite {
		s.write(table.Write{Key: k, Cells: all[i : i+table.MaxWrite], Stamp: 1})
	}
	if got := s.read(table.Read{Key: k}).Plain; show(got) != show(all) {
		s.Errorf("%d of %d cells were read", len(got), len(all))
	}
}
