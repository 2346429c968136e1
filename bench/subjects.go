package main

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
)

const billedDays = 31

// subjects sends 3 million events of 100,000 subjects over 31 days, in order of time, and then times the reports of an
// invoice run.
func subjects(b *h.Build) {
	b.Case("memory=1GiB", func() h.Metrics {
		c := b.Start(h.Options{Flags: []string{"--memory-limit=1GiB", "--deadline=1m"}}) // a slow report is a result too
		defer c.Stop()
		month := &billedMonth{counts: make([]int64, h.Size(100_000))}
		month.from = time.Now().UTC().Truncate(24*time.Hour).AddDate(0, 0, -billedDays)
		events := h.Size(3_000_000)
		metrics := c.Measure(timed(int64(events), func() { month.send(c.Target, events) }))
		month.measureReports(c.Target, metrics)
		metrics["peak-MiB"] = c.Nodes[0].PeakMiB()
		return metrics
	})
}

// billedMonth is a load of events. The tenant "all" gets all of them, and the tenant "one" those of the first subject.
type billedMonth struct {
	from   time.Time
	counts []int64 // by subject
}

func subjectName(i int) string { return fmt.Sprintf("customer-%06d", i) }

func tenantClient(t h.Target, tenant string) *client.Client {
	return h.Must(client.New(client.Config{Servers: []string{t.HTTP}, Tenant: tenant, Timeout: time.Minute}))
}

// sendBatches sends events from several goroutines. Each event must be counted.
func sendBatches(c *client.Client, goroutines int, batches iter.Seq[[]quipu.Event]) {
	queue := make(chan []quipu.Event)
	var senders sync.WaitGroup
	for range goroutines {
		senders.Go(func() {
			for batch := range queue {
				h.Must(c.SendEvents(context.Background(), batch...))
			}
		})
	}
	for batch := range batches {
		queue <- batch
	}
	close(queue)
	senders.Wait()
}

func (m *billedMonth) send(t h.Target, events int) {
	var batch, ofFirst []quipu.Event
	interval := billedDays * 24 * time.Hour / time.Duration(events)
	sendBatches(tenantClient(t, "all"), eventClients, func(yield func([]quipu.Event) bool) {
		for i := range events {
			subject := rand.IntN(len(m.counts))
			m.counts[subject]++
			e := quipu.Event{ID: h.UUIDv7(), Name: "calls", Subject: subjectName(subject), Time: m.from.Add(interval * time.Duration(i))}
			if subject == 0 {
				ofFirst = append(ofFirst, e)
			}
			if batch = append(batch, e); len(batch) == eventBatch || i == events-1 {
				if !yield(batch) {
					return
				}
				batch = nil
			}
		}
	})
	sendBatches(tenantClient(t, "one"), 1, slices.Chunk(ofFirst, eventBatch))
}

// measureReports adds the times of reports to metrics, and verifies each subject's total. The range is not a calendar month,
// so the reports read days.
func (m *billedMonth) measureReports(t h.Target, metrics h.Metrics) {
	query := client.UsageQuery{
		Name: "calls", Step: "total", From: m.from.Format(time.DateOnly), To: m.from.AddDate(0, 0, billedDays).Format(time.DateOnly),
	}
	millis := func(tenant, parameters string) float64 {
		start := time.Now()
		h.Must(t.Do(http.MethodGet, "/v1/tenants/"+tenant+"/usage?name=calls&"+parameters, nil))
		return h.Millis(time.Since(start))
	}
	cycle := "from=" + query.From + "&to=" + query.To
	var among, alone []float64
	for range 101 {
		among = append(among, millis("all", cycle+"&subject="+subjectName(0)))
		alone = append(alone, millis("one", cycle+"&subject="+subjectName(0)))
	}
	metrics["subject-ms"], metrics["alone-ms"] = h.Median(among), h.Median(alone)
	metrics["total-ms"] = millis("all", cycle+"&step=total")
	metrics["page-ms"] = millis("all", cycle+"&step=total&by=subject&limit=10000")
	metrics["top-months-ms"] = millis("all", "by=subject&top=10")
	metrics["top-ms"] = millis("all", cycle+"&by=subject&top=10")

	query.By = []string{"subject"}
	got := make([]int64, len(m.counts))
	for _, row := range h.Must(tenantClient(t, "all").Usage(context.Background(), query)).Rows {
		var subject int
		h.Must(fmt.Sscanf(row.Subject, "customer-%d", &subject))
		got[subject] += h.Must(row.Value.Int64())
	}
	if !slices.Equal(got, m.counts) {
		h.Fatalf("the invoice lines differ from the events")
	}
}
