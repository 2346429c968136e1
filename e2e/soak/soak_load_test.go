//go:build integration && long

package soak

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httputil"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	quipuclient "github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

const (
	soakTenants  = 6
	soakCounters = 500 // per tenant
	soakBatchOps = 100
	soakSetItems = 2000
	soakMaxTTL   = 40 * time.Second // of the expiring counters; long enough for some to be flushed

	soakEventTenant, soakEventName = "events", "calls"

	// A write is retried for up to soakCallTimeout, and may be replayed for up to soakMaxReplayAge. Their sum
	// is below soakRetention, so the write's request ID is remembered throughout.
	soakRetention    = 3 * time.Minute
	soakCallTimeout  = 2 * time.Minute
	soakMaxReplayAge = 45 * time.Second

	// soakDeadline is the nodes' --deadline. It allows for a takeover on a slow machine.
	soakDeadline = 15 * time.Second
)

// soakLoad runs the clients of TestSoak. Every write has a request ID and is retried until it has a result,
// so the expected counts are exact. A client fails the test at its first wrong result.
type soakLoad struct {
	servers   []string
	transport soakTransport

	// running is canceled to stop the clients after their current call.
	running context.Context
	cancel  context.CancelFunc
	clients sync.WaitGroup

	// sent and acked are the sums of the adds to each counter.
	sent, acked [soakTenants][soakCounters]atomic.Int64

	writes, replays, retries, expiring, events, setsDropped, lists atomic.Int64
	lastRetry                                                      atomic.Pointer[error]
}

// soakTransport records the slowest request, and the failed listings that the clients' retries would hide.
type soakTransport struct {
	http.Transport
	mu      sync.Mutex
	longest time.Duration
	request string
	// failedListings omits the requests that overlap a fault.
	failedListings []string
	inFault        bool
	lastFaultEnd   time.Time
}

func (st *soakTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	start := time.Now()
	resp, err := st.Transport.RoundTrip(r)
	failure := err
	if err == nil && r.Method == http.MethodGet && resp.StatusCode != http.StatusOK {
		failure = describeFailure(resp)
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	if elapsed := time.Since(start); elapsed > st.longest {
		st.longest, st.request = elapsed, r.Method+" "+r.URL.Path
	}
	if failure != nil && r.Method == http.MethodGet && !st.inFault && start.After(st.lastFaultEnd) {
		st.failedListings = append(st.failedListings, fmt.Sprintf("%s %s: %v", start.Format(time.TimeOnly), r.URL, failure))
	}
	return resp, err
}

// describeFailure returns an error with the status, header and body of resp. The body can still be read afterwards.
func describeFailure(resp *http.Response) error {
	dump, err := httputil.DumpResponse(resp, true /* body */)
	if err != nil {
		return fmt.Errorf("%s: %w", resp.Status, err)
	}
	return fmt.Errorf("%q", dump)
}

func (st *soakTransport) setInFault(inFault bool) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.inFault = inFault; !inFault {
		st.lastFaultEnd = time.Now()
	}
}

// takeSlowest describes the slowest request since the previous call.
func (st *soakTransport) takeSlowest() string {
	st.mu.Lock()
	defer st.mu.Unlock()
	description := fmt.Sprintf("%v (%s)", st.longest.Round(time.Millisecond), st.request)
	st.longest, st.request = 0, ""
	return description
}

// startSoakLoad starts clients that together send about rate writes per second, or fewer on a slow machine.
func startSoakLoad(t *testing.T, nodes []*e2e.Server, rate int) *soakLoad {
	l := new(soakLoad)
	l.transport.MaxIdleConnsPerHost = 32
	for _, n := range nodes {
		l.servers = append(l.servers, n.HTTPAddr)
	}
	l.running, l.cancel = context.WithCancel(context.Background())
	t.Cleanup(l.stop)

	started := 0
	start := func(tenant string, interval time.Duration, run func(*soakClient) error) {
		c := &soakClient{soakLoad: l, tenant: tenant, node: started, ticker: time.NewTicker(interval)}
		started++
		l.clients.Go(func() {
			defer c.ticker.Stop()
			if err := run(c); err != nil {
				t.Errorf("tenant %s: %v", tenant, err)
				l.cancel()
			}
		})
	}
	// share returns the interval between the batches of a client that sends a fraction of all writes.
	share := func(fraction float64) time.Duration {
		return time.Duration(soakBatchOps / (fraction * float64(rate)) * float64(time.Second))
	}
	for i := range soakTenants {
		for _, newID := range []func() string{e2e.NewUUID, newOpaqueKey} {
			start(soakTenant(i), share(0.4/2/soakTenants), func(c *soakClient) error { return c.addAndReplay(i, newID) })
		}
		start(soakTenant(i), 10*time.Second, func(c *soakClient) error { return c.listCounters(i) })
	}
	// Names that expire in order leave long runs of tombstones. Random names interleave them with live names.
	start(soakTenant(0), share(0.2), func(c *soakClient) error {
		return c.createExpiring(func(n int) string { return fmt.Sprintf("expiring/ordered/%012d", n) })
	})
	start(soakTenant(0), share(0.15), func(c *soakClient) error {
		return c.createExpiring(func(n int) string { return fmt.Sprintf("expiring/random/%08x-%d", rand.Uint32(), n) })
	})
	start(soakTenant(0), 30*time.Second, (*soakClient).listExpiring)
	start(soakTenant(0), 15*time.Second, func(c *soakClient) error { return c.scrapeCounters(0) })
	start(soakEventTenant, share(0.1), (*soakClient).sendEvents)
	start("sets-0", share(0.075), (*soakClient).fillAndDropSets)
	start("sets-1", share(0.075), (*soakClient).fillAndDropSets)
	return l
}

// stop waits until every write that was sent has a result.
func (l *soakLoad) stop() {
	l.cancel()
	l.clients.Wait()
	l.transport.CloseIdleConnections()
}

func soakTenant(i int) string { return fmt.Sprint("tenant-", i) }

func soakCounter(i int) string { return fmt.Sprintf("total/%04d", i) }

func newOpaqueKey() string {
	return fmt.Sprintf("key-%016x%016x", rand.Uint64(), rand.Uint64())
}

// via returns a client that tries the given node first. A client stays with the last node that responded, so
// reusing clients would move all load to one node.
func (l *soakLoad) via(node int, tenant string) *quipuclient.Client {
	node %= len(l.servers)
	c, err := quipuclient.New(quipuclient.Config{
		Servers: slices.Concat(l.servers[node:], l.servers[:node]), Tenant: tenant,
		HTTPClient: &http.Client{Transport: &l.transport}, Timeout: soakCallTimeout,
		AttemptTimeout: soakDeadline + 5*time.Second,
		OnRetry: func(err error) {
			l.retries.Add(1)
			l.lastRetry.Store(&err)
		},
	})
	if err != nil {
		panic(err)
	}
	return c
}

// checkCounters lists the counters with the given prefix, and checks their values.
func (l *soakLoad) checkCounters(node, tenant int, prefix string) error {
	return l.checkValues(tenant, func() (map[string]int64, error) {
		return listInOrder(l.via(node, soakTenant(tenant)), prefix)
	})
}

// checkValues checks that each counter from list includes the adds that were acknowledged before the call, and no
// more than those sent by its end.
func (l *soakLoad) checkValues(tenant int, list func() (map[string]int64, error)) error {
	var acked [soakCounters]int64
	for i := range acked {
		acked[i] = l.acked[tenant][i].Load()
	}
	values, err := list()
	if err != nil {
		return err
	}
	for i := range acked {
		name := soakCounter(i)
		if sent := l.sent[tenant][i].Load(); values[name] < acked[i] || values[name] > sent {
			return fmt.Errorf("%s: got %d, want %d (acknowledged) to %d (sent)", name, values[name], acked[i], sent)
		}
		delete(values, name)
	}
	for name := range values {
		return fmt.Errorf("the listing has %d unexpected counters, such as %s", len(values), name)
	}
	return nil
}

// listInOrder returns the counters with the given prefix, and checks that they are listed in ascending order.
func listInOrder(c *quipuclient.Client, prefix string) (map[string]int64, error) {
	values, previous := make(map[string]int64), ""
	for counter, err := range c.Counters(context.Background(), prefix) {
		if err != nil {
			return nil, fmt.Errorf("list %q: %w", prefix, err)
		}
		if counter.Name <= previous || !strings.HasPrefix(counter.Name, prefix) {
			return nil, fmt.Errorf("list %q: got %s after %q", prefix, counter.Name, previous)
		}
		if values[counter.Name], err = counter.Value.Int64(); err != nil {
			return nil, fmt.Errorf("list %q: %s: %w", prefix, counter.Name, err)
		}
		previous = counter.Name
	}
	return values, nil
}

// soakClient is one sequential client of a soakLoad.
type soakClient struct {
	*soakLoad
	tenant string
	node   int // tried first
	ticker *time.Ticker
}

// next waits until the next call is due. It returns false if the load is stopping.
func (c *soakClient) next() bool {
	select {
	case <-c.ticker.C:
		return c.running.Err() == nil
	case <-c.running.Done():
		return false
	}
}

// write sends a batch, and returns an error unless every operation succeeds with a result that is valid.
func (c *soakClient) write(
	node int, ops []quipuclient.Op, valid func(i int, r quipuclient.Result) bool,
) ([]quipuclient.Result, error) {
	results, err := c.via(node, c.tenant).Batch(context.Background(), ops)
	if err != nil {
		return nil, fmt.Errorf("batch starting with %v %s: %w", ops[0].Kind, ops[0].Name, err)
	}
	for i, r := range results {
		if !valid(i, r) {
			return nil, fmt.Errorf("%v %s with ID %q: unexpected result %+v", ops[i].Kind, ops[i].Name, r.ID, r)
		}
	}
	c.writes.Add(int64(len(ops)))
	return results, nil
}

func randomTTLMs(least, most time.Duration) int64 {
	return (least + rand.N(most-least)).Milliseconds()
}

// addAndReplay adds to random counters, and gives some a TTL of days. It sends some batches again later, through
// another node.
func (c *soakClient) addAndReplay(tenant int, newID func() string) error {
	type batch struct {
		ops       []quipuclient.Op
		results   []quipuclient.Result
		sent, due time.Time
	}
	var pending []batch // to be replayed, in order
	for c.next() {
		b := batch{sent: time.Now(), due: time.Now().Add(rand.N(soakMaxReplayAge))}
		var counters [soakBatchOps]int
		for i := range counters {
			counters[i] = rand.IntN(soakCounters)
			op := quipuclient.Op{
				Kind: quipuclient.KindAdd, Name: soakCounter(counters[i]), Value: quipu.Int(1 + rand.Int64N(1000)),
			}
			op.ID = newID()
			if i%4 == 0 {
				op.TTLMs = randomTTLMs(24*time.Hour, 30*24*time.Hour)
			}
			b.ops = append(b.ops, op)
			c.sent[tenant][counters[i]].Add(op.Value.Floor())
		}
		var err error
		b.results, err = c.write(c.node, b.ops, func(i int, r quipuclient.Result) bool {
			return r.Value.Floor() <= c.sent[tenant][counters[i]].Load()
		})
		if err != nil {
			return err
		}
		for i, op := range b.ops {
			c.acked[tenant][counters[i]].Add(op.Value.Floor())
		}
		if rand.IntN(10) == 0 {
			pending = append(pending, b)
		}

		for ; len(pending) > 0 && time.Now().After(pending[0].due); pending = pending[1:] {
			old := pending[0]
			if time.Since(old.sent) > soakMaxReplayAge {
				continue
			}
			isOriginal := func(i int, r quipuclient.Result) bool { return r.Replayed && r.Value == old.results[i].Value }
			if _, err := c.write(c.node+1, old.ops, isOriginal); err != nil {
				return fmt.Errorf("replay after %v: %w", time.Since(old.sent), err)
			}
			c.replays.Add(soakBatchOps)
		}
	}
	return nil
}

func (c *soakClient) listCounters(tenant int) error {
	for c.next() {
		if err := c.checkCounters(c.node, tenant, "total/"); err != nil {
			return err
		}
		c.lists.Add(1)
	}
	return nil
}

// scrapeCounters scrapes the whole tenant, and checks its permanent counters.
func (c *soakClient) scrapeCounters(tenant int) error {
	for c.next() {
		err := c.checkValues(tenant, func() (values map[string]int64, err error) {
			err = poll.Within(soakCallTimeout, func() error {
				c.node++
				values, err = c.scrape()
				return err
			})
			return values, err
		})
		if err != nil {
			return fmt.Errorf("scrape: %w", err)
		}
		c.lists.Add(1)
	}
	return nil
}

var soakSamplePattern = regexp.MustCompile(`(?m)^quipu_counter\{name="(total/\d+)"\} (\d+)$`)

func (c *soakClient) scrape() (map[string]int64, error) {
	client := http.Client{Transport: &c.transport, Timeout: soakDeadline}
	resp, err := client.Get("http://" + c.servers[c.node%len(c.servers)] + "/v1/tenants/" + c.tenant + "/metrics")
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("got %s, %v: %.200s", resp.Status, err, body)
	}
	values := make(map[string]int64)
	for _, match := range soakSamplePattern.FindAllStringSubmatch(string(body), -1) {
		values[match[1]], _ = strconv.ParseInt(match[2], 10, 64)
	}
	return values, nil
}

// sendEvents sends events with random IDs. Each batch ends with an event that was sent before, at any time in the run.
func (c *soakClient) sendEvents() error {
	var samples []quipu.Event
	for c.next() {
		var events []quipu.Event
		for range soakBatchOps {
			events = append(events, quipu.Event{ID: newOpaqueKey(), Name: soakEventName})
		}
		samples = append(samples, events[0])
		events = append(events, samples[rand.IntN(len(samples))])
		results, err := c.via(c.node, c.tenant).SendEvents(context.Background(), events...)
		if err != nil {
			return fmt.Errorf("send events: %w", err)
		}
		for i, r := range results {
			if i == soakBatchOps && !r.Duplicate {
				return fmt.Errorf("event %d with ID %s: unexpected result %+v", i, events[i].ID, r)
			}
		}
		c.events.Add(soakBatchOps)
	}
	return nil
}

// createExpiring creates counters with a TTL. The function name must return a new name for each number.
func (c *soakClient) createExpiring(name func(n int) string) error {
	for n := 0; c.next(); n += soakBatchOps {
		ops := make([]quipuclient.Op, soakBatchOps)
		for i := range ops {
			ttl := randomTTLMs(time.Second, soakMaxTTL)
			ops[i] = quipuclient.Op{Kind: quipuclient.KindAdd, Name: name(n + i), Value: quipu.Int(1), TTLMs: ttl}
		}
		_, err := c.write(c.node, ops, func(_ int, r quipuclient.Result) bool { return r.Value == quipu.Int(1) })
		if err != nil {
			return err
		}
		c.expiring.Add(soakBatchOps)
	}
	return nil
}

// listExpiring lists the expiring counters, which requires a scan over the deleted ones.
func (c *soakClient) listExpiring() error {
	for c.next() {
		values, err := listInOrder(c.via(c.node, c.tenant), "expiring/")
		if err != nil {
			return err
		}
		for name, value := range values {
			if value != 1 {
				return fmt.Errorf("%s: got %d, want 1", name, value)
			}
		}
		c.lists.Add(1)
	}
	return nil
}

// fillAndDropSets repeatedly fills a set, lists it, and deletes either the set or its tenant. It reuses the
// set's name and some of its items, so an item that survives a deletion causes a wrong result.
func (c *soakClient) fillAndDropSets() error {
	const set = "set"
	ctx := context.Background()
	for round := 0; ; round++ {
		var items []string
		for len(items) < soakSetItems {
			if !c.next() {
				return nil
			}
			size, ops := len(items), make([]quipuclient.Op, soakBatchOps)
			for i := range ops {
				items = append(items, fmt.Sprintf("item-%012d", round*soakSetItems/2+len(items)))
				ops[i] = quipuclient.Op{Kind: quipuclient.KindAddItem, Name: set, Member: items[size+i]}
			}
			isNew := func(i int, r quipuclient.Result) bool {
				return !r.MemberExisted && r.Value == quipu.Int(int64(size+i+1))
			}
			if _, err := c.write(c.node, ops, isNew); err != nil {
				return err
			}
		}

		client := c.via(c.node+round, c.tenant)
		var listed []string
		for item, err := range client.Items(ctx, set, "") {
			if err != nil {
				return fmt.Errorf("list the set: %w", err)
			}
			listed = append(listed, item)
		}
		if !slices.Equal(listed, items) {
			return fmt.Errorf("round %d: the %d listed items differ from the %d added items", round, len(listed), len(items))
		}
		c.lists.Add(1)

		if round%4 == 3 {
			if err := client.DeleteTenant(ctx); err != nil {
				return fmt.Errorf("delete the tenant: %w", err)
			}
		} else if existed, err := client.Delete(ctx, set); err != nil || !existed {
			return fmt.Errorf("delete the set: got %v, %v; want true", existed, err)
		}
		c.setsDropped.Add(1)
	}
}
