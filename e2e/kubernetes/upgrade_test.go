//go:build kubernetes

package kubernetes

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// TestUpgrade installs the previous release with its own chart, upgrades it, rolls it back, and upgrades it for good.
// A reservation is open across each step.
func TestUpgrade(t *testing.T) {
	o := newOperator(t)
	guide := o.section("Upgrade")
	upgrade, rollBack, finish := guide[0], guide[1], guide[2]
	o.createSecrets()
	o.useChartOf(previousTree)
	o.install("--set-string image.tag=previous --set antiAffinity=preferred")
	o.setClusterID()
	o.waitForVoters(3)
	o.useChartOf(repo.Path(t, "."))
	l := o.newLoad()
	l.reserve("throughout")

	for _, step := range []struct{ name, script, tag string }{
		{"upgrade", upgrade, "v2"},
		{"roll back", rollBack, "previous"},
		{"upgrade again", upgrade, "v2"},
	} {
		l.reserve(step.name)
		l.during(step.name, func() {
			o.run(step.script)
			o.waitForVoters(3)
		})
		o.waitForOutput("kubectl get pod quipu-{0,1,2} -o jsonpath={.items[*].spec.containers[0].image}",
			fmt.Sprintf(`^(\S+:%s ?){3}$`, step.tag))
		if _, err := l.client.Settle(t.Context(), step.name, quipu.Int(jobAmount)); err != nil {
			t.Fatalf("%s: %v", step.name, err)
		}
	}

	settleWithPlan := func() (quipu.Reservation, error) {
		promotion := quipu.Quota{Name: "promotion", Step: "total", Limit: quipu.Int(5), Tier: 1}
		plan := append(slices.Clone(jobPlan), promotion)
		return l.client.SettleWithPlan(t.Context(), "throughout", quipu.Int(jobAmount), plan, nil)
	}
	if o.ledgerVersion() < store.PlanVersion {
		if _, err := settleWithPlan(); !errors.Is(err, quipu.ErrUpgradeUnfinished) {
			t.Fatalf("settle with a plan before the upgrade is finished: got %v, want upgrade-unfinished", err)
		}
	}
	l.during("finish", func() { o.run(finish) })
	if got := o.ledgerVersion(); got != store.LatestVersion {
		t.Errorf("got ledger version %d, want %d", got, store.LatestVersion)
	}
	r, err := settleWithPlan()
	if err != nil {
		t.Fatal(err)
	}
	if credits := r.Quotas[0]; credits.Used != quipu.Int(4*jobAmount-5) || credits.Reserved != quipu.Int(0) {
		t.Errorf("got %+v, want the usage of four jobs minus the promotion, and nothing reserved", credits)
	}
	l.checkResend()
}

// jobAmount is the real amount of each job.
const jobAmount = 30

var jobPlan = []quipu.Quota{{Name: "credits", Step: "total", Limit: quipu.Int(1000), Tier: 2}}

func (l *load) reserve(id string) {
	l.t.Helper()
	if _, err := l.client.Reserve(l.t.Context(), jobPlan, quipu.Int(100), time.Hour, client.WithID(id)); err != nil {
		l.t.Fatal(err)
	}
}

func (o *operator) ledgerVersion() (version uint64) {
	o.t.Helper()
	line := o.run("kubectl exec quipu-0 -- /quipu node list | grep '^Ledger version'")
	if _, err := fmt.Sscanf(line, "Ledger version: %d", &version); err != nil {
		o.t.Fatalf("%q: %v", line, err)
	}
	return version
}
