package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

// check looks at the answers and at the nodes after a run.
func (s *Sim) check() error {
	if s.failure != nil {
		return s.failure
	}
	var wrong []string
	note := func(format string, args ...any) { wrong = append(wrong, fmt.Sprintf(format, args...)) }
	first := s.nodes[0].life.store.Stats().Ledger
	for _, n := range s.nodes {
		st := n.life.store.Stats().Ledger
		if st.Checksum != first.Checksum || st.LastNumber != first.LastNumber {
			note("after entry %d %s has the checksum %x and operation %d, %s %x and %d", st.AppliedIndex,
				s.nodes[0].name, first.Checksum, first.LastNumber, n.name, st.Checksum, st.LastNumber)
		}
		for i, name := range s.clients.hot {
			results := make([]quipu.Result, 1)
			reader, _ := n.life.store.Stale()
			if err := reader.Read(context.Background(), []quipu.Op{{Kind: quipu.KindGet, Tenant: quipu.DefaultTenant, Name: name}}, results); err != nil {
				note("%s does not read: %v", n.name, err)
				continue
			}
			if err := s.clients.sums.CheckSum(name, results[0].Value); err != nil {
				note("%s: %v", n.name, err)
			}
			if least, most := s.clients.sums.Sum(name); i < 2 && least != most && s.cfg.Store.Window == 0 {
				note("%s was counted under request ids only, and is uncertain: %d to %d", name, least, most)
			}
		}
	}
	if err := s.clients.orders.Check(time.Minute); err != nil {
		note("%v", err)
	}
	for _, n := range s.nodes {
		l := n.life
		l.alone(func() { l.die(false) })
		l.bury()
		if err := verify(n.disk); err != nil {
			note("the disk of %s: %v", n.name, err)
		}
	}
	s.note(first.AppliedIndex, first.Checksum)
	return errorsOf(wrong)
}

// verify checks what a node's disk holds, as quipu verify does.
func verify(disk *disk) error {
	at, err := datadir.Read(disk, "data")
	if err != nil {
		return err
	}
	_, logErr := wal.Verify("data/wal", disk)
	_, stateErr := ledger.Verify("data/"+cmp.Or(at.StateFolder, "state"), disk)
	return errors.Join(logErr, stateErr)
}
