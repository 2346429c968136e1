package sim

import (
	"context"
	"fmt"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// Each event adds eventValue to eventTotal, the only visible name of eventTenant.
const eventTenant, eventTotal = "events", "total"

var eventValue = quipu.Decimal{Fraction: quipu.FractionScale / 10}

// exerciseEvent counts one event without a request ID. A hidden name or item in the same atomic group rejects
// duplicates, so the client resends the group until it knows that the event was counted.
func (s *Sim) exerciseEvent(client int, next func()) {
	s.clients.lastNameSuffix++
	s.clients.eventSum, _ = s.clients.eventSum.Add(eventValue)
	id := fmt.Sprint(s.clients.lastNameSuffix)
	record := quipu.Op{Kind: quipu.KindSet, Tenant: eventTenant, Name: quipu.HiddenPrefix + id, Options: new(quipu.Options)}
	record.Options.If.Kind = quipu.IfAbsent
	if s.chance(50) {
		record.Kind, record.Name, record.Item, record.Options.If.Kind = quipu.KindAddItem, quipu.HiddenPrefix+"seen", id, quipu.IfItemAbsent
	}
	add := quipu.Op{Kind: quipu.KindAdd, Tenant: eventTenant, Name: eventTotal}
	add.SetDecimal(eventValue)

	var send func()
	send = func() {
		// The add comes first, so that a duplicate needs a rollback.
		r := &request{sim: s, client: client, ops: []quipu.Op{add, record}, groups: []store.Group{{Count: 2, AllOrNothing: true}}}
		s.startRequest(r, func(results []quipu.Result) {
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
	page, err := reader.List(context.Background(), store.ListRequest{Tenant: eventTenant, Limit: 2})
	if err != nil || len(page.Entries) == 0 && want.Sign() == 0 {
		return err
	}
	if len(page.Entries) != 1 || page.Entries[0].Decimal() != want {
		return fmt.Errorf("%s has %+v in tenant %s, want only a total of %v", n.name, page.Entries, eventTenant, want)
	}
	return nil
}
