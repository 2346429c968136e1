package sim

import (
	"context"
	"fmt"
	"slices"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

// Each event adds eventValue to the counter eventTotal, and to a field of a hash. It also renames the hash to one of
// eventHashes. eventTenant has no other visible names.
const eventTenant, eventTotal = "events", "total"

var eventHashes = [2]string{"hash-a", "hash-b"}

var eventValue = quipu.NewDecimal(0, quipu.FractionScale/10)

// eventIDs is a hash with the IDs of counted events.
const eventIDs = naming.HiddenPrefix + "ids"

// eventSubjects holds packed sums. Each event adds eventValue to one hour of its subject.
const eventSubjects = naming.HiddenPrefix + "subjects"

// eventRecords starts the names of packed values that record an event. The rest of such a name is its value.
const eventRecords = naming.HiddenPrefix + "packed/"

// subjectSums holds the sums of all events that were sent, by subject and hour.
type subjectSums [8][24]quipu.Decimal

// hasLargeSums reports whether the subjects are so long that only about half of them fit in a node's cache.
func (s *Sim) hasLargeSums() bool { return s.cfg.Seed%7 == 6 }

// subjectField returns the field of a subject in eventSubjects.
func (s *Sim) subjectField(subject int) string {
	if s.hasLargeSums() {
		return fmt.Sprintf("%0500d", subject)
	}
	return fmt.Sprint(subject)
}

// notePartialSums updates Report.PartialSums. It must be called often, because a restart resets a node's statistics.
func (s *Sim) notePartialSums() {
	for _, n := range s.nodes {
		if s.hasLargeSums() && !s.partialSums && n.isServing() {
			s.partialSums = n.proc.store.Stats().Ledger.PartialSumMisses > 0
		}
	}
}

// addToSubject returns an operation that adds an event to a random subject and hour.
func (s *Sim) addToSubject() store.Op {
	sums := &s.clients.subjectSums
	subject, hour := s.rng.IntN(len(sums)), s.rng.IntN(len(sums[0]))
	sums[subject][hour], _ = sums[subject][hour].Add(eventValue)
	var list store.FieldList
	list.Add([]byte(s.subjectField(subject)), store.Cell{Index: uint16(hour), Value: eventValue})
	return list.Op(store.OpAddCells, eventTenant, eventSubjects)
}

// exerciseEvent counts one event without a request ID. A hidden name, item or field in the same atomic group rejects
// duplicates, so the client resends the group until it knows that the event was counted.
func (s *Sim) exerciseEvent(client int, next func()) {
	s.notePartialSums()
	s.clients.lastNameSuffix++
	s.clients.eventSum, _ = s.clients.eventSum.Add(eventValue)
	id := fmt.Sprint(s.clients.lastNameSuffix)
	record := store.Op{Kind: store.OpSet, Tenant: eventTenant, Name: naming.HiddenPrefix + id, Options: new(store.Options)}
	record.Options.If.Kind = store.IfAbsent
	if s.chance(50) {
		record.Kind, record.Name, record.Member = store.OpAddItem, naming.HiddenPrefix+"seen", id
		record.Options.If.Kind = store.IfItemAbsent
	}
	add := store.Op{Kind: store.OpAdd, Tenant: eventTenant, Name: eventTotal, Value: eventValue}
	from := s.rng.IntN(2)
	rename := store.Op{Kind: store.OpRename, Tenant: eventTenant, Name: eventHashes[from]}
	rename.Options = &store.Options{NewName: eventHashes[1-from]}
	addField := add
	addField.Kind, addField.Name = store.OpAddField, rename.Options.NewName
	addField.Member = fmt.Sprint("f", s.rng.IntN(3))
	ops := []store.Op{add, rename, addField, s.addToSubject()}
	var ids store.FieldList
	ids.Add([]byte(id), store.Cell{})
	switch s.clients.lastNameSuffix % 5 {
	case 0:
		check := store.Op{Kind: store.OpGetField, Tenant: eventTenant, Name: eventIDs, Member: id}
		record = check
		record.Kind = store.OpSetField
		check.Options = &store.Options{If: store.Precondition{Kind: store.IfItemAbsent}}
		ops = append(ops, check)
	case 1:
		record = ids.Op(store.OpInsertFields, eventTenant, eventIDs)
	case 2:
		ops = append(ops, ids.Op(store.OpRequireAbsent, eventTenant, eventIDs))
		record = store.Op{Kind: store.OpSetField, Tenant: eventTenant, Name: eventIDs, Member: id}
	case 3: // a duplicate fails between two writes of a packed value
		s.clients.packedRecords++
		set := store.Op{Kind: store.OpSetPacked, Tenant: eventTenant, Name: eventRecords + id}
		store.SetPayload(&set, "rolled back")
		ops = append(ops, set, record)
		record = set
		store.SetPayload(&record, id)
	}
	ops = append(ops, record) // last, so that a duplicate needs a rollback

	var send func()
	send = func() {
		r := &request{sim: s, client: client, ops: ops, groups: []store.Group{{Count: len(ops), AllOrNothing: true}}}
		s.startRequest(r, func(results []store.Result) {
			if results[0].Code == quipu.CodeUnknown || s.chance(20) {
				send()
			} else {
				next()
			}
		})
	}
	send()
}

// checkEvents returns an error unless the node's replica has counted each event once.
func (n *node) checkEvents(want quipu.Decimal) error {
	reader, _ := n.proc.store.Stale()
	page, err := reader.List(context.Background(), store.ListRequest{Tenant: eventTenant, Limit: 3})
	if err != nil || len(page.Entries) == 0 && want.Sign() == 0 {
		return err
	}
	if len(page.Entries) != 2 || page.Entries[1].Value != want {
		return fmt.Errorf("%s has %+v in tenant %s, want only a hash and a total of %v",
			n.name, page.Entries, eventTenant, want)
	}
	fields := store.ListRequest{
		Target: store.ListItems, Tenant: eventTenant, Name: page.Entries[0].Name, Type: store.TypeHash, Limit: 10,
	}
	if page, err = reader.List(context.Background(), fields); err != nil {
		return err
	}
	var sum quipu.Decimal
	for _, field := range page.Entries {
		sum, _ = sum.Add(field.Value)
	}
	if sum != want {
		return fmt.Errorf("%s has the fields %+v in tenant %s, want a sum of %v", n.name, page.Entries, eventTenant, want)
	}
	return nil
}

// checkPackedRecords returns an error unless the node's replica has want packed records, each with its value.
func (n *node) checkPackedRecords(want int) error {
	reader, _ := n.proc.store.Stale()
	page, err := reader.List(context.Background(), store.ListRequest{
		Target: store.ListHiddenNames, Tenant: eventTenant, Prefix: eventRecords, Limit: want + 1,
	})
	isWrong := func(e store.ListEntry) bool { return e.Name != eventRecords+e.Packed }
	if err == nil && (len(page.Entries) != want || slices.ContainsFunc(page.Entries, isWrong)) {
		return fmt.Errorf("%s has the packed records %+v, want %d with their IDs", n.name, page.Entries, want)
	}
	return err
}

// checkSubjects returns an error unless the node's replica has exactly the given sums.
func (n *node) checkSubjects(sums *subjectSums) error {
	var want []store.ListEntry
	for subject, hours := range sums {
		field := store.ListEntry{Name: n.sim.subjectField(subject)}
		for hour, value := range hours {
			if value.Sign() != 0 {
				field.Value, _ = field.Value.Add(value)
				field.Cells += string(store.AppendCell(nil, store.Cell{Index: uint16(hour), Value: value}))
			}
		}
		if field.Cells != "" {
			want = append(want, field)
		}
	}
	reader, _ := n.proc.store.Stale()
	page, err := reader.List(context.Background(), store.ListRequest{
		Target: store.ListItems, Tenant: eventTenant, Name: eventSubjects, Type: store.TypeSums, Limit: 100,
	})
	if err != nil {
		return err
	}
	if !slices.Equal(page.Entries, want) {
		return fmt.Errorf("%s has the subjects %#v, want %#v", n.name, page.Entries, want)
	}
	return nil
}
