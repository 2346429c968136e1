package sim

import (
	"time"

	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store"
)

// Every fourth seed starts its cluster at the previous ledger version, and upgrades it during the faults. While there
// is only one version, the upgrade leads to a version with the same rules.
const (
	newVersion = max(store.LatestVersion, store.FirstVersion+1)
	oldVersion = newVersion - 1
)

func (s *Sim) hasUpgrade() bool { return s.cfg.Seed%4 == 3 }

// startUpgrade restarts the nodes as the new release, and then finishes the upgrade.
func (s *Sim) startUpgrade() {
	const interval = time.Second
	ledger.MaxVersion = newVersion
	for i, n := range s.nodes {
		s.after(time.Duration(i)*interval, n.restart)
	}
	s.after(time.Duration(len(s.nodes)+1)*interval, func() {
		for _, n := range s.nodes {
			if n.isServing() && n.proc.store.LedgerVersion() > oldVersion {
				s.fail("%s has raised the ledger version by itself", n.name)
			}
		}
		s.finishUpgrade()
	})
}

// finishUpgrade repeats the operator's command until it has taken effect.
func (s *Sim) finishUpgrade() {
	if n := s.leader(); n != nil {
		if n.proc.store.LedgerVersion() == newVersion {
			return
		}
		err := n.proc.store.FinishUpgrade(canceledCtx)
		s.logf("finishing the upgrade through %s: %v", n.name, err)
	}
	s.after(500*time.Millisecond, s.finishUpgrade)
}
