//go:build integration

package databases

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	quipuclient "github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/clients/go/transport"
	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/limit"
)

// TestQuotaWithNodeKill keeps two quotas nearly exhausted through three nodes, and kills the node
// that orders their writes.
func TestQuotaWithNodeKill(t *testing.T) {
	t.Run("raft", func(t *testing.T) {
		c := e2e.StartLoopbackCluster(t, 3)
		testQuotaWithNodeKill(t, c.Nodes, c.Leader())
	})
	e2e.OnTableStores(t, func(t *testing.T, db e2e.Database) {
		c := db.StartCluster(t, 3, 1)
		testQuotaWithNodeKill(t, c.Nodes, c.WaitForOwners(c.Nodes...)[0])
	})
}

// quotaAdmission is an admitted request, as its client saw it.
type quotaAdmission struct {
	id           string // of a reservation
	amount, used int64  // used is the consumed or settled amount; see weight
	limits       []quipu.Quota
	quotas       []quipu.QuotaStatus
	replayed     bool
	expiresAt    time.Time // in log time

	// These times are on the test's clock. A consume is settled when it is admitted, and an abandoned
	// reservation never is.
	sent, admitted, settleSent, settled time.Time
}

// weight returns the factor by which the amounts in a request's quota with the given index exceed
// those in its first quota.
func weight(index int) int64 { return int64(index) + 1 }

// leastShare returns the least that a can have counted in its period when b was admitted.
func (a *quotaAdmission) leastShare(b *quotaAdmission) int64 {
	held := a.amount
	logTime := b.quotas[0].ResetAt.Add(-time.Duration(b.quotas[0].ResetInMs) * time.Millisecond)
	if !logTime.Before(a.expiresAt) {
		held = 0
	}
	switch {
	case !a.admitted.Before(b.sent):
		return 0
	case a.settleSent.IsZero() || a.settleSent.After(b.admitted):
		return held
	case a.settled.Before(b.sent):
		return a.used
	}
	return min(held, a.used)
}

// quotaWorker sends random requests. Its limits stay just above the usage that it last saw.
type quotaWorker struct {
	t      *testing.T
	client *quipuclient.Client
	rng    *rand.Rand
	limits []quipu.Quota

	batched bool // it uses the client's methods, which send batches, instead of sendAlone
	ownName string
	ownUsed int64
}

func (w *quotaWorker) observe(statuses ...quipu.QuotaStatus) {
	const headroom = 20
	for _, s := range statuses {
		i := slices.IndexFunc(w.limits, func(q quipu.Quota) bool { return q.Name == s.Name })
		w.limits[i].Limit = quipu.Int(s.Used.Floor() + headroom*weight(i))
	}
}

// observeAll is for a denial of sendAlone, whose error has no status.
func (w *quotaWorker) observeAll() {
	for _, q := range w.limits {
		status, err := w.client.CheckQuota(w.t.Context(), q)
		if err != nil {
			w.t.Error(err)
			return
		}
		w.observe(status)
	}
}

// sendAlone uses one of the routes that take a single quota request. key is its request ID, if it needs one.
func sendAlone(
	t *testing.T, c *quipuclient.Client, method, route, key string, body map[string]any, response any,
) error {
	request := transport.Request{Method: method, Path: "/v1/tenants/default/" + route, ID: key}
	return c.Transport().Do(t.Context(), request, body, response)
}

// useOwnQuota consumes the worker's own quota, which must count exactly once. It sometimes sets or deletes that quota.
func (w *quotaWorker) useOwnQuota() {
	ctx, own := w.t.Context(), quipu.Quota{Name: w.ownName, Step: "total", Limit: quipu.Int(1e9)}
	got, err := w.client.Consume(ctx, []quipu.Quota{own}, quipu.Int(1))
	w.ownUsed++
	if err != nil || got.Quotas[0].Used.Floor() != w.ownUsed {
		w.t.Errorf("got %+v, %v; want %d used", got, err, w.ownUsed)
	}
	switch w.rng.IntN(10) {
	case 0:
		w.ownUsed = w.rng.Int64N(1000)
		if _, err := w.client.SetQuotaUsage(ctx, own.Name, own.Step, quipu.Int(w.ownUsed), nil); err != nil {
			w.t.Error(err)
		}
	case 1:
		w.ownUsed = 0
		if existed, err := w.client.DeleteQuota(ctx, own.Name, own.Step); err != nil || !existed {
			w.t.Errorf("delete %s: got %t, %v", own.Name, existed, err)
		}
	}
}

// admit consumes or reserves an amount. It returns nil after a denial or an error.
func (w *quotaWorker) admit() *quotaAdmission {
	a := &quotaAdmission{amount: 1 + w.rng.Int64N(5), limits: slices.Clone(w.limits), sent: time.Now()}
	for i := range a.limits {
		a.limits[i].Amount = new(quipu.Int(a.amount * weight(i)))
	}
	var consumed quipu.Consumption
	var r quipu.Reservation
	var err error
	ctx, id, unused := w.t.Context(), w.client.NewID(), quipu.Decimal{}
	consumes := w.rng.IntN(3) == 0
	switch {
	case consumes && w.batched:
		consumed, err = w.client.Consume(ctx, a.limits, unused, quipuclient.WithID(id))
	case consumes:
		err = sendAlone(w.t, w.client, http.MethodPost, "consume", id, map[string]any{"quotas": a.limits}, &consumed)
	case w.batched:
		r, err = w.client.Reserve(ctx, a.limits, unused, time.Millisecond, quipuclient.WithID(id))
	default:
		err = sendAlone(w.t, w.client, http.MethodPut, "reservations/"+id,
			"", map[string]any{"quotas": a.limits, "ttlMs": 1}, &r)
	}
	if consumes {
		a.used, a.settleSent, a.settled = a.amount, a.sent, time.Now()
		for _, q := range consumed.Quotas {
			a.quotas = append(a.quotas, q.QuotaStatus)
		}
	} else {
		a.id, a.replayed, a.expiresAt = r.ID, r.Replayed, r.ExpiresAt
		for _, q := range r.Quotas {
			a.quotas = append(a.quotas, q.QuotaStatus)
		}
	}
	err = lastFailure(err) // checkQuotaUsage fails if an attempt before a denial has counted
	a.admitted = time.Now()
	if denial, ok := errors.AsType[*quipuclient.QuotaError](err); ok {
		w.observe(denial.Status)
	} else if errors.Is(err, quipu.ErrQuotaExceeded) {
		w.observeAll()
	} else if err == nil {
		w.observe(a.quotas...)
		return a
	} else if !errors.Is(err, quipu.ErrReservationClosed) { // it expired before a retry arrived
		w.t.Error(err)
	}
	return nil
}

// finish settles a reservation with a random amount, which may be 0 or above the estimate. It is
// sometimes late or abandons it.
func (w *quotaWorker) finish(a *quotaAdmission) {
	switch w.rng.IntN(40) {
	case 0:
		return
	case 1:
		time.Sleep(min(time.Until(a.expiresAt), time.Second))
	}
	a.used, a.settleSent = w.rng.Int64N(7), time.Now()
	var amounts []quipu.QuotaAmount
	for i, q := range a.limits {
		amounts = append(amounts, quipu.QuotaAmount{Name: q.Name, Step: q.Step, Amount: quipu.Int(a.used * weight(i))})
	}
	var err error
	if w.batched {
		_, err = w.client.Settle(w.t.Context(), a.id, quipu.Decimal{}, amounts...)
	} else {
		err = sendAlone(w.t, w.client, http.MethodPost, "reservations/"+a.id+"/settle",
			"", map[string]any{"quotas": amounts, "amount": 0}, nil)
	}
	if err != nil {
		w.t.Error(err)
	}
	a.settled = time.Now()
}

func testQuotaWithNodeKill(t *testing.T, nodes []*e2e.Server, victim *e2e.Server) {
	const workers, killAfter, total = 9, 200, 600
	seed, end := e2e.RandomSeed(t), time.Now()
	if e2e.LongTier { // run across the end of a period, which can take a minute
		const margin = 2 * time.Second
		boundary := time.Now().Add(margin).Truncate(time.Minute).Add(time.Minute)
		time.Sleep(time.Until(boundary) - margin)
		end = boundary.Add(margin)
	}
	var mu sync.Mutex
	var admissions []*quotaAdmission
	record := func(a *quotaAdmission) (more bool) {
		mu.Lock()
		defer mu.Unlock()
		if a != nil {
			if admissions = append(admissions, a); len(admissions) == killAfter {
				victim.Cmd.Process.Kill()
			}
		}
		return !t.Failed() && (len(admissions) < total || time.Now().Before(end))
	}
	// The batched workers have one client, so that they share requests. The kill interrupts those requests.
	shared := newQuotaClient(t, append([]*e2e.Server{victim}, nodes...)...)
	var wg sync.WaitGroup
	for i := range workers {
		w := quotaWorker{
			t: t, client: newQuotaClient(t, slices.Concat(nodes[i%len(nodes):], nodes[:i%len(nodes)])...),
			rng:     rand.New(rand.NewPCG(seed, uint64(i))),
			limits:  []quipu.Quota{{Name: "user", Step: "minute"}, {Name: "org", Step: "total"}},
			batched: i >= len(nodes), ownName: fmt.Sprint("worker", i),
		}
		if w.batched {
			w.client = shared
		}
		wg.Go(func() {
			for more := true; more; {
				a := w.admit()
				if more = record(a); a != nil && a.id != "" {
					w.finish(a)
				}
				if w.batched {
					w.useOwnQuota()
				}
			}
		})
	}
	wg.Wait()
	checkQuotaAdmissions(t, admissions)
	checkQuotaUsage(t, newQuotaClient(t, nodes...), admissions)
}

// checkQuotaAdmissions checks that each admission fits in its limits, by the server's numbers and
// by the other clients' requests.
func checkQuotaAdmissions(t *testing.T, admissions []*quotaAdmission) {
	for _, b := range admissions {
		for i, s := range b.quotas {
			least, limit := b.amount*weight(i), b.limits[i].Limit.Floor()
			for _, a := range admissions {
				if a.quotas[i].Period.Equal(s.Period) {
					least += a.leastShare(b) * weight(i)
				}
			}
			// The numbers of a repeated reservation are from the time of the retry.
			reported := s.Used.Floor() + s.Reserved.Floor()
			if least > limit || !b.replayed && (reported > limit || reported < least) {
				t.Fatalf("%+v was admitted with at least %d of %d in %s", b, least, limit, s.Name)
			}
		}
	}
}

// checkQuotaUsage checks that the usage of each period is the sum of its consumes and settlements.
func checkQuotaUsage(t *testing.T, c *quipuclient.Client, admissions []*quotaAdmission) {
	key := func(s quipu.QuotaStatus) string { return fmt.Sprint(s.Name, " from ", s.Period) }
	// A reservation shows its periods, even after their end.
	want, reservations := make(map[string]int64), make(map[string]string)
	for _, a := range admissions {
		for i, s := range a.quotas {
			want[key(s)] += a.used * weight(i)
			if a.id != "" {
				reservations[key(s)] = a.id
			}
		}
	}
	t.Logf("%d admissions used %v", len(admissions), want)
	for _, id := range reservations {
		e2e.WaitFor(t, "the abandoned reservations to expire", func() error {
			r, err := c.Reservation(t.Context(), id)
			for _, q := range r.Quotas {
				s := q.QuotaStatus
				if s.Used.Floor() != want[key(s)] {
					t.Fatalf("%s: got %v used, want %d", key(s), s.Used, want[key(s)])
				}
				if s.Reserved.Sign() != 0 {
					return fmt.Errorf("%s has %v reserved", key(s), s.Reserved)
				}
			}
			return err
		})
	}
}

func newQuotaClient(t *testing.T, nodes ...*e2e.Server) *quipuclient.Client {
	config := quipuclient.Config{Timeout: e2e.WaitTimeout}
	for _, n := range nodes {
		config.Servers = append(config.Servers, n.HTTPAddr)
	}
	c, err := quipuclient.New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.CloseIdle)
	return c
}

// TestLargestQuotaReads lists a full page of quotas with the longest names and open reservations, and reads a
// reservation with the most quotas.
func TestLargestQuotaReads(t *testing.T) {
	t.Run("raft", func(t *testing.T) { testLargestQuotaReads(t, e2e.StartLoopbackCluster(t, 1).Nodes) })
	e2e.OnTableStores(t, func(t *testing.T, db e2e.Database) {
		c := db.StartCluster(t, 2, 1) // one node reads through the other
		c.WaitForOwners(c.Nodes...)
		testLargestQuotaReads(t, c.Nodes)
	})
}

func testLargestQuotaReads(t *testing.T, nodes []*e2e.Server) {
	// The period started half a year ago, so it does not end during the test.
	startDate := time.Now().AddDate(0, -6, 0).Format(time.DateOnly)
	quotas := func(group int) string {
		var all []string
		for i := range limit.QuotasPerRequest {
			all = append(all, fmt.Sprintf(`{"name":"%0*d","step":"year","limit":9,"startDate":%q}`,
				limit.QuotaNameBytes, group*limit.QuotasPerRequest+i, startDate))
		}
		return `"quotas":[` + strings.Join(all, ",") + "]"
	}
	const tenant = "/v1/tenants/default"
	send := func(method, path, body string) {
		req, err := http.NewRequest(method, "http://"+nodes[0].HTTPAddr+tenant+path, strings.NewReader(body))
		if err == nil {
			err = nodes[0].Do(req, nil)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	for group := range limit.ListPage / limit.QuotasPerRequest {
		send("PUT", fmt.Sprint("/reservations/", group), `{"ttlMs":3600000,`+quotas(group)+"}")
	}
	send("PUT", "/reservations/largest", "{"+quotas(0)+"}")
	send("POST", "/reservations/largest/settle", `{"amount":2,`+quotas(1)+"}")

	listing := fmt.Sprint("/quotas?step=year&limit=", limit.ListPage, "&at=", time.Now().UTC().Format(time.RFC3339))
	for _, n := range nodes {
		for path, want := range map[string]int{"/reservations/largest": limit.QuotasPerReservation, listing: limit.ListPage} {
			var got struct{ Quotas []quipu.QuotaStatus }
			if err := n.Call("GET", tenant+path, &got); err != nil || len(got.Quotas) != want {
				t.Fatalf("%s: got %d quotas and the error %v, want %d", path, len(got.Quotas), err, want)
			}
			for i, q := range got.Quotas {
				var used int64
				if i < limit.QuotasPerReservation {
					used = 2
				}
				if q.Used != quipu.Int(used) || q.Reserved != quipu.Int(1) {
					t.Fatalf("%s: got %+v, want %d used and 1 reserved", path, q, used)
				}
			}
		}
	}
}

// TestQuotasSurviveRestore checks that a retried consume returns its original result after a restart
// in a later period, and after a restore into each kind of store. It also checks that the used amount
// and an open reservation survive them, and that a retried correction is not applied again.
func TestQuotasSurviveRestore(t *testing.T) {
	source := e2e.NewServer(t)
	source.Env = []string{"QUIPU_TEST_CLOCK_OFFSET=-5m"}
	source.Start()
	q, id := quipu.Quota{Name: "api", Step: "minute", Limit: quipu.Int(10)}, "order-17"
	amount := quipu.NewDecimal(7, quipu.FractionScale/4)
	credits := quipu.Quota{Name: "credits", Step: "total", Limit: quipu.Int(900), Amount: new(quipu.Int(100))}
	quotas := []quipu.Quota{q, credits}
	send := func(n *e2e.Server) (quipu.Consumption, quipu.Reservation) {
		t.Helper()
		c := newQuotaClient(t, n)
		_, deleteErr := c.DeleteQuota(t.Context(), "credits", "total", quipuclient.WithID("delete"))
		consumed, consumeErr := c.Consume(t.Context(), quotas, amount, quipuclient.WithID(id))
		_, setErr := c.SetQuotaUsage(t.Context(), "credits", "total", quipu.Int(5), nil, quipuclient.WithID("set"))
		aloneErr := sendAlone(t, c, http.MethodPost,
			"consume", "alone", map[string]any{"quotas": []quipu.Quota{credits}}, nil)
		reserved, reserveErr := c.Reserve(t.Context(), quotas, quipu.Int(2), time.Hour, quipuclient.WithID("call-18"))
		if err := errors.Join(deleteErr, consumeErr, setErr, aloneErr, reserveErr); err != nil {
			t.Fatal(err)
		}
		reserved.Quotas[0].ResetInMs = 0
		return consumed, reserved
	}
	wantConsumed, wantReserved := send(source)
	wantConsumed.Replayed, wantReserved.Replayed = true, true
	checkRetries := func(n *e2e.Server) {
		t.Helper()
		consumed, reserved := send(n)
		if got, want := fmt.Sprint(consumed, reserved), fmt.Sprint(wantConsumed, wantReserved); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	checkCopy := func(n *e2e.Server) {
		t.Helper()
		checkRetries(n)
		want, _ := wantReserved.Quotas[0].Used.Add(quipu.Int(3))
		spent := quipu.QuotaAmount{Name: "credits", Step: "total", Amount: quipu.Int(40)}
		r, err := newQuotaClient(t, n).Settle(t.Context(), "call-18", quipu.Int(3), spent)
		if err != nil || r.Replayed || r.Quotas[0].Used != want || r.Quotas[0].Reserved.Sign() != 0 ||
			r.Quotas[1].Remaining.Floor() != 755 {
			t.Errorf("got %+v, %v; want %v used, nothing reserved and 755 credits left", r, err, want)
		}
	}
	source.Stop()
	source.Env = nil
	source.Start()
	if got := consumeOne(t, source, "later", q)[0]; got.Used != quipu.Int(1) || got.Reserved.Sign() != 0 {
		t.Errorf("in a later period: got %+v, want 1 used and nothing reserved", got)
	}
	checkRetries(source)

	backup, restored := filepath.Join(t.TempDir(), "backup.tar"), e2e.NewServer(t)
	source.MustRun("backup", backup)
	dir := filepath.Join(t.TempDir(), "data")
	restored.MustRun("restore", backup, "--data", dir, "--node", restored.Name)
	restored.Dir = dir
	restored.Start()
	checkCopy(restored)

	e2e.OnTableStores(t, func(t *testing.T, db e2e.Database) {
		checkCopy(db.StartRestored(t, backup, 3))
	})
}
