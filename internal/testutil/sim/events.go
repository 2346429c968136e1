package sim

import (
	"context"
	"fmt"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

// Each event adds eventValue to the counter eventTotal, and to a field of a hash. It also renames the hash to one of
// eventHashes. eventTenant has no other visible names.
const eventTenant, eventTotal = "events", "total"

var eventHashes = [2]string{"hash-a", "hash-b"}

var eventValue = quipu.NewDecimal(0, quipu.FractionScale/10)

// exerciseEvent counts one event without a request ID. A hidden name, item or field in the same atomic group rejects
// duplicates, so the client resends the group until it knows that the event was counted.
func (s *Sim) exerciseEvent(client int, next func()) {
	s.clients.lastNameSuffix++
	s.clients.eventSum, _ = s.clients.eventSum.Add(eventValue)
	id := fmt.Sprint(s.clients.lastNameSuffix)
	record := store.Op{Kind: store.KindSet, Tenant: eventTenant, Name: naming.HiddenPrefix + id, Options: new(store.Options)}
	record.Options.If.Kind = store.IfAbsent
	if s.chance(50) {
		record.Kind, record.Name, record.Member, record.Options.If.Kind = store.KindAddItem, naming.HiddenPrefix+"seen", id, store.IfItemAbsent
	}
	add := store.Op{Kind: store.KindAdd, Tenant: eventTenant, Name: eventTotal, Value: eventValue}
	from := s.rng.IntN(2)
	rename := store.Op{Kind: store.KindRename, Tenant: eventTenant, Name: eventHashes[from]}
	rename.Options = &store.Options{NewName: eventHashes[1-from]}
	addField := add
	addField.Kind, addField.Name, addField.Member = store.KindAddField, rename.Options.NewName, fmt.Sprint("f", s.rng.IntN(3))
	ops := []store.Op{add, rename, addField, record} // the record comes last, so that a duplicate needs a rollback
	if s.clients.lastNameSuffix%3 == 0 {
		check := store.Op{Kind: store.KindGetField, Tenant: eventTenant, Name: naming.HiddenPrefix + "ids", Member: id}
		record = check
		record.Kind = store.KindSetField
		check.Options = &store.Options{If: store.Precondition{Kind: store.IfItemAbsent}}
		ops = []store.Op{add, rename, addField, check, record}
	}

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
		return fmt.Errorf("%s has %+v in tenant %s, want only a hash and a total of %v", n.name, page.Entries, eventTenant, want)
	}
	fields := store.ListRequest{Target: store.ListItems, Tenant: eventTenant, Name: page.Entries[0].Name, Kind: store.KindHash, Limit: 10}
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
