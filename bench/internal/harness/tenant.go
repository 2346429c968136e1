package harness

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"sync/atomic"

	"github.com/redis/go-redis/v9"

	"github.com/quipudb/quipu/clients/go/client"
)

// A Kind is a kind of write. Each write increases the value of one name by 1.
type Kind string

// The kinds of writes.
const (
	Adds     Kind = "add"     // the names are counters
	Events   Kind = "event"   // the names are the subjects of usage events
	Consumes Kind = "consume" // the names are quotas
	// Items are new items, each with an ID of its own. The names are the server's tenants that get them.
	Items Kind = "item"
	// BilledConsumes are consumes that carry an event. Each name is both a quota and a subject.
	BilledConsumes Kind = "billed-consume"
)

const (
	// EventName is the name of all events.
	EventName = "calls"
	// QuotaLimit is the yearly limit of all quotas. No load reaches it.
	QuotaLimit = "1000000000000"
)

// A Tenant is a fixed number of names in one of the server's tenants. It records the outcome of each write, so
// that it can verify the server's values. It is safe for concurrent use.
type Tenant struct {
	Name string
	Kind Kind

	// Writes by name. A write is unsure unless its whole request succeeded or was rejected.
	applied, unsure []atomic.Uint32
	// Writes to all names. These numbers also count the outcomes within a request that partly failed.
	totalApplied, totalUnknown atomic.Int64
}

// NewTenant returns a tenant whose names have not been written yet.
func NewTenant(name string, kind Kind, names int) *Tenant {
	return &Tenant{Name: name, Kind: kind, applied: make([]atomic.Uint32, names), unsure: make([]atomic.Uint32, names)}
}

// Random returns the index of a random name.
func (t *Tenant) Random() int { return rand.IntN(len(t.applied)) }

// Key returns the name that has an index. It has 16 bytes.
func (t *Tenant) Key(index int) string {
	var key [16]byte
	return string(strconv.AppendInt(append(key[:0], "cnt:"...), 100_000_000_000+int64(index), 10))
}

// Applied returns the number of writes that are known to have been applied.
func (t *Tenant) Applied() int64 { return t.totalApplied.Load() }

// Record records a request with one write to each of the given names. The outcome of the writes that were neither
// applied nor rejected is unknown.
func (t *Tenant) Record(names []int, applied, rejected int) {
	if rejected == len(names) {
		return
	}
	t.totalApplied.Add(int64(applied))
	t.totalUnknown.Add(int64(len(names) - applied - rejected))
	counts := t.unsure
	if applied == len(names) {
		counts = t.applied
	}
	for _, name := range names {
		counts[name].Add(1)
	}
}

// Verify compares every name that was written, and their sum, with the recorded outcomes.
func (t *Tenant) Verify(target Target) {
	if t.Kind == Adds {
		t.VerifyCounters(target)
		return
	}
	if t.Kind == Items {
		t.VerifyOverHTTP(target)
		return
	}
	api := target.GoClient(t.Name)
	defer api.CloseIdle()
	if t.Kind != Consumes {
		t.VerifyTotals(SubjectTotals(api, EventName))
	}
	if t.Kind == Events {
		return
	}
	used := make(map[string]int64)
	for quota, err := range api.Quotas(context.Background(), "") {
		Check(err)
		used[quota.Name] += Must(quota.Used.Int64())
	}
	t.VerifyTotals(used)
}

// VerifyCounters is like Verify, but reads the names with MGET.
func (t *Tenant) VerifyCounters(target Target) {
	conn := target.Redis(t.Name)
	defer conn.Close()
	Check(t.compare(func(keys []string) []int64 { return Values(conn, keys) }))
}

// VerifyOverHTTP is like Verify for Adds and Items, but reads each name with one HTTP request.
func (t *Tenant) VerifyOverHTTP(target Target) {
	conn := target.DialHTTP()
	defer conn.Close()
	Check(t.compare(func(keys []string) (values []int64) {
		for _, key := range keys {
			path, field := "/v1/tenants/"+t.Name+"/counters/"+key, "value"
			if t.Kind == Items {
				path, field = "/items/"+key+"/count", "count"
			}
			var fields map[string]json.RawMessage
			Check(json.Unmarshal(Must(conn.Do(http.MethodGet, path, nil)), &fields))
			values = append(values, Must(strconv.ParseInt(string(fields[field]), 10, 64)))
		}
		return values
	}))
}

// VerifyTotals is like Verify, for values that the caller has read.
func (t *Tenant) VerifyTotals(totals map[string]int64) {
	Check(t.compare(func(keys []string) (values []int64) {
		for _, key := range keys {
			values = append(values, totals[key])
		}
		return values
	}))
}

// SubjectTotals returns each subject's total for the events that have a name.
func SubjectTotals(api *client.Client, name string) map[string]int64 {
	query := client.UsageQuery{Name: name, Step: "total", By: []string{"subject"}}
	totals := make(map[string]int64)
	for _, row := range Must(api.Usage(context.Background(), query)).Rows {
		totals[row.Subject] += Must(row.Value.Int64())
	}
	return totals
}

func (t *Tenant) compare(read func(keys []string) []int64) error {
	var written []int
	for i := range t.applied {
		if t.applied[i].Load()+t.unsure[i].Load() > 0 {
			written = append(written, i)
		}
	}
	var sum int64
	for chunk := range slices.Chunk(written, readBatch) {
		keys := make([]string, len(chunk))
		for i, name := range chunk {
			keys[i] = t.Key(name)
		}
		for i, value := range read(keys) {
			applied, unsure := int64(t.applied[chunk[i]].Load()), int64(t.unsure[chunk[i]].Load())
			if value < applied || value > applied+unsure {
				return fmt.Errorf("%s in tenant %s is %d, want %d to %d", keys[i], t.Name, value, applied, applied+unsure)
			}
			sum += value
		}
	}
	if low, high := t.Applied(), t.Applied()+t.totalUnknown.Load(); sum < low || sum > high {
		return fmt.Errorf("the names in tenant %s add up to %d, want %d to %d", t.Name, sum, low, high)
	}
	return nil
}

// readBatch is the number of names that verification reads at a time.
const readBatch = 1000

// Values returns the values of counters. A missing name has the value 0.
func Values(conn *redis.Client, keys []string) (values []int64) {
	ctx := context.Background()
	for chunk := range slices.Chunk(keys, readBatch) {
		for _, reply := range Must(conn.MGet(ctx, chunk...).Result()) {
			var value int64
			if reply != nil {
				value = Must(strconv.ParseInt(reply.(string), 10, 64))
			}
			values = append(values, value)
		}
	}
	return values
}
