//go:build integration

package clients

// A driver translates a driverRequest into one call of a client library, and its result into a driverReply. It never
// retries. The drivers in testdata/libraries are processes that read requests and write replies as lines of JSON.
// They run calls concurrently, and reply in any order. The Go driver runs in the test's process.

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	quipuclient "github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/e2e"
)

type driverRequest struct {
	Number int          `json:"number"` // repeated in the reply
	Config driverConfig `json:"config"`
	Tenant string       `json:"tenant"`
	Call   driverCall   `json:"call"`
}

// driverConfig has the settings that may differ from a library's defaults. Equal configurations use the same client.
type driverConfig struct {
	Servers          string `json:"servers"` // URLs, separated by commas
	Token            string `json:"token"`
	TimeoutMs        int64  `json:"timeoutMs"`
	AttemptTimeoutMs int64  `json:"attemptTimeoutMs"`
}

// driverCall is a method with its arguments. callGoLibrary defines the methods.
type driverCall struct {
	Method string        `json:"method"`
	Name   string        `json:"name"`
	Amount string        `json:"amount"`
	Item   string        `json:"item"`
	Limit  string        `json:"limit"` // of the quota Name, whose step is "total"
	ID     string        `json:"id"`    // if empty, the library generates one
	TTLMs  int64         `json:"ttlMs"` // of a reservation; 0 for the default
	Parts  []driverPart  `json:"parts"`
	Plan   []driverQuota `json:"plan"`
	At     string        `json:"at"` // in RFC 3339

	// CancelAfterMs, unless it is 0, is when the caller gives up. Python's blocking client gets it as a timeout.
	CancelAfterMs int64 `json:"cancelAfterMs"`
}

// driverPart is an add in a batch, an event, or a further quota of a consume with its own amount.
type driverPart struct {
	Name    string `json:"name"`
	Amount  string `json:"amount"`
	Subject string `json:"subject"`
	ID      string `json:"id"`
}

// driverQuota is a quota of a plan. It omits its optional fields, so that a driver can pass it on as it is.
type driverQuota struct {
	Name      string `json:"name"`
	Step      string `json:"step"`
	Limit     string `json:"limit"`
	StartDate string `json:"startDate,omitzero"`
	Amount    string `json:"amount,omitzero"`
	Tier      int    `json:"tier,omitzero"`
}

type driverReply struct {
	Number  int
	Outcome string        // follows from the type of the error; see describeGoError
	Values  []string      // the result of a successful call
	ID      string        // the ID that an unknown outcome carries
	Parts   []driverReply // the outcome of each part of a failed call
	Message string        // the error as an application would log it
}

// library is a client library with its driver.
type library struct {
	name        string
	call        func(driverRequest) driverReply // safe for concurrent use
	refusesDots bool                            // cannot put the names "." and ".." in a URL
}

// startLibraries starts all drivers. They trust the certificate of secured.
func startLibraries(t *testing.T, secured *e2e.SecuredNode) []*library {
	python := func(mode string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), "python3", "-B", "testdata/libraries/driver.py", mode)
		cmd.Env = append(cmd.Environ(), "PYTHONPATH="+pythonLibraryPath(t), "CA_FILE="+secured.CAFile)
		return cmd
	}
	node := exec.CommandContext(t.Context(), "node", "testdata/libraries/driver.js")
	node.Env = append(node.Environ(), "NODE_PATH="+e2e.TypeScriptLibraryPath(t), "NODE_EXTRA_CA_CERTS="+secured.CAFile)
	inProcess := &goDriver{
		t:       t,
		tls:     secured.HTTPS.Transport.(*http.Transport).TLSClientConfig,
		clients: make(map[driverConfig]*quipuclient.Client),
	}
	return []*library{
		{name: "go", call: inProcess.call},
		{name: "python", call: startDriver(t, python("sync")).call},
		{name: "typescript", call: startDriver(t, node).call, refusesDots: true},
		{name: "python-async", call: startDriver(t, python("async")).call},
	}
}

// processDriver is the test's end of a driver process.
type processDriver struct {
	replies sync.Map      // a chan driverReply for the number of each pending request
	exited  chan struct{} // closed when no further reply can arrive

	mu       sync.Mutex
	requests *json.Encoder
	sent     int
}

func startDriver(t *testing.T, cmd *exec.Cmd) *processDriver {
	cmd.Stderr = t.Output()
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cmd.Wait() })
	d := &processDriver{requests: json.NewEncoder(in), exited: make(chan struct{})}
	go func() {
		defer close(d.exited)
		for decoder := json.NewDecoder(out); ; {
			var reply driverReply
			if decoder.Decode(&reply) != nil {
				return
			}
			replies, _ := d.replies.LoadAndDelete(reply.Number)
			replies.(chan driverReply) <- reply
		}
	}()
	return d
}

func (d *processDriver) call(request driverRequest) driverReply {
	replies := make(chan driverReply, 1)
	d.mu.Lock()
	d.sent++
	request.Number = d.sent
	d.replies.Store(request.Number, replies)
	_ = d.requests.Encode(request) // fails only if the driver has exited
	d.mu.Unlock()
	select {
	case reply := <-replies:
		return reply
	case <-d.exited:
		return driverReply{Outcome: "the driver exited, or its output is malformed"}
	}
}

type goDriver struct {
	t   *testing.T
	tls *tls.Config

	mu      sync.Mutex
	clients map[driverConfig]*quipuclient.Client
}

func (d *goDriver) connect(config driverConfig, tenant string) (*quipuclient.Client, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.clients[config] == nil {
		settings := quipuclient.Config{
			Servers:        strings.Split(config.Servers, ","),
			Token:          config.Token,
			Timeout:        time.Duration(config.TimeoutMs) * time.Millisecond,
			AttemptTimeout: time.Duration(config.AttemptTimeoutMs) * time.Millisecond,
		}
		if strings.HasPrefix(config.Servers, "https:") {
			settings.TLS = d.tls
		}
		c, err := quipuclient.New(settings)
		if err != nil {
			return nil, err
		}
		d.t.Cleanup(c.CloseIdle)
		d.clients[config] = c
	}
	return d.clients[config].WithTenant(tenant)
}

func (d *goDriver) call(request driverRequest) driverReply {
	c, err := d.connect(request.Config, request.Tenant)
	if err != nil {
		return describeGoError(err)
	}
	ctx := d.t.Context()
	if ms := request.Call.CancelAfterMs; ms > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Duration(ms)*time.Millisecond)
		defer cancel()
	}
	values, err := callGoLibrary(ctx, c, request.Call)
	if err != nil {
		return describeGoError(err)
	}
	return driverReply{Outcome: "applied", Values: values}
}

// describeGoError tests for refusals first, so that an unknown outcome that also matches a refusal fails its scenario.
func describeGoError(err error) driverReply {
	reply := driverReply{Message: fmt.Sprintf("%+v", err)}
	var (
		denial    *quipuclient.QuotaError
		rejection *quipuclient.EventError
		refusal   *quipu.Error
		unknown   *quipu.UnknownError
		batch     *quipuclient.BatchError
	)
	if errors.As(err, &batch) {
		reply.Parts = e2e.MapSlice(batch.Errs, describeGoError)
	}
	switch {
	case err == nil:
		reply.Outcome = "applied"
	case errors.As(err, &denial):
		reply.Outcome = fmt.Sprintf("denied with %v remaining", denial.Status.Remaining)
	case errors.As(err, &rejection):
		reply.Outcome = "rejected: " + rejection.Reason
	case errors.As(err, &refusal) && refusal.Outcome() == quipu.NotApplied:
		reply.Outcome = "not applied: " + refusal.Code.String()
	case errors.As(err, &unknown):
		reply.Outcome, reply.ID = "unknown", unknown.ID
	case batch != nil && errors.Is(err, quipu.ErrUnknown):
		reply.Outcome = "unknown"
	case batch != nil:
		reply.Outcome = "partial"
	default:
		reply.Outcome = "untyped error"
	}
	return reply
}

func callGoLibrary(ctx context.Context, c *quipuclient.Client, call driverCall) ([]string, error) {
	var parseErr error
	parse := func(text string) (d quipu.Decimal) {
		if text != "" && parseErr == nil {
			d, parseErr = quipu.ParseDecimal(text)
		}
		return d
	}
	amount := parse(call.Amount)
	quota := quipu.Quota{Name: call.Name, Step: "total", Limit: parse(call.Limit)}
	ops := e2e.MapSlice(call.Parts, func(p driverPart) quipuclient.Op {
		return quipuclient.Op{Kind: quipuclient.KindAdd, Name: p.Name, Value: parse(p.Amount), ID: p.ID}
	})
	events := e2e.MapSlice(call.Parts, func(p driverPart) quipu.Event {
		event := quipu.Event{Name: p.Name, Value: new(parse(p.Amount)), ID: p.ID}
		if p.Subject != "" {
			event.Subject = &p.Subject
		}
		return event
	})
	quotas := []quipu.Quota{quota}
	for _, p := range call.Parts {
		quotas = append(quotas, quipu.Quota{Name: p.Name, Step: "total", Limit: quota.Limit, Amount: new(parse(p.Amount))})
	}
	plan := e2e.MapSlice(call.Plan, func(q driverQuota) quipu.Quota {
		planned := quipu.Quota{Name: q.Name, Step: q.Step, Limit: parse(q.Limit), StartDate: q.StartDate, Tier: q.Tier}
		if q.Amount != "" {
			planned.Amount = new(parse(q.Amount))
		}
		return planned
	})
	var at time.Time
	if call.At != "" && parseErr == nil {
		at, parseErr = time.Parse(time.RFC3339, call.At)
	}
	if parseErr != nil {
		return nil, parseErr
	}
	var options []quipuclient.Option
	if call.ID != "" {
		options = append(options, quipuclient.WithID(call.ID))
	}

	one := func(value any, err error) ([]string, error) { return []string{fmt.Sprint(value)}, err }
	each := func(results []quipuclient.Result, err error) ([]string, error) {
		return e2e.MapSlice(results, func(r quipuclient.Result) string { return r.Value.String() }), err
	}
	switch call.Method {
	case "add":
		return one(c.AddDecimal(ctx, call.Name, amount, options...))
	case "get":
		return one(c.GetDecimal(ctx, call.Name))
	case "addItem":
		return one(c.AddItems(ctx, call.Name, []string{call.Item}, options...))
	case "count":
		return one(c.Count(ctx, call.Name))
	case "batch":
		return each(c.Batch(ctx, ops))
	case "atomic":
		return each(c.Atomic(ctx, ops))
	case "events":
		_, err := c.SendEvents(ctx, events...)
		return nil, err
	case "eventWithEmptySubject":
		_, err := c.SendEvents(ctx, quipu.Event{Name: call.Name, Subject: new("")})
		return nil, err
	case "timeZone":
		calendar, err := c.TimeZone(ctx)
		return one(calendar.TimeZone, err)
	case "setTimeZone":
		calendar, err := c.SetTimeZone(ctx, call.Name)
		return one(calendar.TimeZone, err)
	case "close":
		_, err := c.CloseUsage(ctx, call.Name)
		return nil, err
	case "erase":
		return one(c.Erase(ctx, quipuclient.Erasure{Subject: call.Name}))
	case "setUsed":
		status, err := c.SetQuotaUsage(ctx, call.Name, "total", amount, nil, options...)
		return one(status.Used, err)
	case "deleteQuota":
		return one(c.DeleteQuota(ctx, call.Name, "total", options...))
	case "usageWithMissingModel":
		_, err := c.Usage(ctx, quipuclient.UsageQuery{Name: call.Name, Labels: map[string][]string{"model": nil}})
		return nil, err
	case "usage":
		report, err := c.Usage(ctx, quipuclient.UsageQuery{Name: call.Name, Step: "total"})
		return e2e.MapSlice(report.Rows, func(row quipu.UsageRow) string { return row.Value.String() }), err
	case "subjects":
		report, err := c.Usage(ctx, quipuclient.UsageQuery{Name: call.Name, Step: "total", By: []string{"subject"}})
		return e2e.MapSlice(report.Rows, func(row quipu.UsageRow) string { return row.Subject }), err
	case "consume":
		consumption, err := c.Consume(ctx, quotas, amount, options...)
		return e2e.MapSlice(consumption.Quotas, func(q quipu.ConsumedQuota) string { return q.Used.String() }), err
	case "reserve":
		ttl := time.Duration(call.TTLMs) * time.Millisecond
		reservation, err := c.Reserve(ctx, []quipu.Quota{quota}, amount, ttl, options...)
		return one(reservation.ID, err)
	case "settle":
		reservation, err := c.Settle(ctx, call.ID, amount)
		return one(reservation.Settled, err)
	case "reservePlan":
		reservation, err := c.Reserve(ctx, plan, amount, 0, options...)
		return one(reservation.ID, err)
	case "settlePlan":
		reservation, err := c.SettleWithPlan(ctx, call.ID, amount, plan, events)
		share := func(q quipu.ReservedQuota) string { return fmt.Sprint(q.Name, " ", q.Settled) }
		return e2e.MapSlice(reservation.Quotas, share), err
	case "consumePlan":
		consumption, err := c.Consume(ctx, plan, amount)
		return e2e.MapSlice(consumption.Quotas, func(q quipu.ConsumedQuota) string { return q.Available.String() }), err
	case "balance":
		return one(c.Balance(ctx, plan))
	case "quotasContaining":
		listing := c.ListQuotas(ctx, quipuclient.QuotaQuery{Contains: call.Name})
		return mapListing(listing, func(q quipu.QuotaStatus) string { return q.Name })
	case "checkAt":
		status, err := c.CheckQuotaAt(ctx, plan[0], at)
		return one(describePeriod(status), err)
	case "quotasAt":
		return mapListing(c.ListQuotas(ctx, quipuclient.QuotaQuery{Step: plan[0].Step, At: at}), describePeriod)
	case "used":
		status, err := c.CheckQuota(ctx, quota)
		return one(status.Used, err)
	case "reserved":
		status, err := c.CheckQuota(ctx, quota)
		return one(status.Reserved, err)
	case "counters":
		return mapListing(c.Counters(ctx, ""), func(counter quipu.Counter) string { return counter.Name })
	case "sets":
		return mapListing(c.Sets(ctx, ""), func(set quipu.ItemSet) string { return set.Name })
	case "quotas":
		return mapListing(c.Quotas(ctx, ""), func(q quipu.QuotaStatus) string { return q.Name })
	case "items":
		return mapListing(c.Items(ctx, call.Name, ""), func(item string) string { return item })
	case "reservations":
		return mapListing(c.Reservations(ctx, ""), func(r quipu.OpenReservation) string { return r.ID })
	}
	return nil, fmt.Errorf("unknown method %s", call.Method)
}

func describePeriod(q quipu.QuotaStatus) string {
	return fmt.Sprintf("%s %v of %v, final: %t", q.Name, q.Used, q.Limit, q.Final)
}

func mapListing[E any](listing iter.Seq2[E, error], f func(E) string) (values []string, _ error) {
	for e, err := range listing {
		if err != nil {
			return nil, err
		}
		values = append(values, f(e))
	}
	return values, nil
}
