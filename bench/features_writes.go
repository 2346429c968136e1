package main

// This file writes the data of the features: as the measured part of a job, or to prepare a server for reads.

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"net/http"
	"os"
	"slices"
	"time"

	"github.com/lib/pq"
	"github.com/redis/go-redis/v9"
	"go.opentelemetry.io/collector/pdata/pmetric"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/clients/go/quipu"
)

const (
	tenantPath = "/v1/tenants/default"
	// few is the size of a small hash or set, and the number of keys that a pattern matches.
	few = 10
)

var background = context.Background()

// steps returns a function that runs each step in turn.
func steps(all ...func(*site)) func(*site) {
	return func(s *site) {
		for _, step := range all {
			step(s)
		}
	}
}

// writeThen returns an action that measures a write. Its result is that of a read.
func writeThen(write func(*site), read action) action {
	return func(s *site) func() tally {
		write(s)
		return func() tally { return read(s)() }
	}
}

// batches yields the indexes of the units, at most n at a time.
func (s *site) batches(n int) iter.Seq[[]int] {
	indexes := make([]int, s.size)
	for i := range indexes {
		indexes[i] = i
	}
	return slices.Chunk(indexes, n)
}

// pipeline sends one command for each unit, 100 at a time. It passes each reply to use, unless that is nil.
func (s *site) pipeline(queue func(p redis.Pipeliner, i int), use func(redis.Cmder)) {
	for batch := range s.batches(100) {
		p := s.resp.Pipeline()
		for _, i := range batch {
			queue(p, i)
		}
		for _, reply := range h.Must(p.Exec(background)) {
			if use != nil {
				use(reply)
			}
		}
	}
}

// post sends a JSON array with one element for each unit, n at a time, between a prefix and a suffix.
func (s *site) post(path string, n int, prefix, suffix string, element func(body []byte, i int) []byte) {
	var body []byte
	for batch := range s.batches(n) {
		body = append(body[:0], prefix+"["...)
		for _, i := range batch {
			body = append(element(body, i), ',')
		}
		h.Must(s.http.Do(http.MethodPost, path, append(body[:len(body)-1], "]"+suffix...)))
	}
}

// exactWrites returns an action that sends writes with request IDs, as in the scenarios single and batched. Each
// customer gets ten on average.
func exactWrites(kind h.Kind, batch int, connect connectFunc) action {
	return func(s *site) func() tally {
		j := writeLoad{kind: kind, customers: max(1, s.size/10), batch: batch}
		for s.size%j.batch != 0 { // with -scale
			j.batch--
		}
		w, connect, verify := j.on(s, connect)
		w.Name = func() int { return s.rng.IntN(j.customers) }
		c := connect(w, 0)
		defer c.Close()
		for range s.size / j.batch {
			h.Must(c.Send())
		}
		return func() tally {
			verify()
			return tally{w.Tenant.Applied(), w.Tenant.Applied()}
		}
	}
}

func createJobSchema(s *site) { h.Must(s.db.Exec(jobSchema)) }

func addWithCommands(s *site) {
	for i, name := range s.names {
		if value := fmt.Sprint(s.values[i]); s.kind == redisPeer {
			h.Run(h.Redis.Program("redis-cli"), "-p", h.Port(s.RESP), "INCRBY", name, value)
		} else {
			s.quipu("add", name, value)
		}
	}
}

func setCounters(s *site) {
	for batch := range s.batches(1000) {
		var pairs []any
		for _, i := range batch {
			pairs = append(pairs, s.names[i], s.values[i])
		}
		h.Check(s.resp.MSet(background, pairs...).Err())
	}
}

// setJobKeys adds a few counters with the prefix "job:".
func setJobKeys(s *site) {
	for i := range few {
		h.Check(s.resp.Set(background, fmt.Sprint("job:", i), 1, 0).Err())
	}
}

func fillSmallKeys(s *site) {
	for _, member := range randomCustomers(s.rng, few) {
		h.Check(s.resp.HSet(background, "hash", member, 1).Err())
		h.Check(s.resp.SAdd(background, "set", member).Err())
	}
}

func incrementFields(s *site) {
	s.pipeline(func(p redis.Pipeliner, i int) { p.HIncrBy(background, "hash", s.names[i], s.values[i]) }, nil)
}

// postItems returns a step that sends each name as an item, with a prefix.
func postItems(prefix string) func(*site) {
	return func(s *site) {
		s.post("/items", 1000, "", "", func(body []byte, i int) []byte {
			return fmt.Appendf(body, `{"id":"%s%s","tenant":"default"}`, prefix, s.names[i])
		})
	}
}

// addMembers is like postItems, with SADD.
func addMembers(prefix string) func(*site) {
	return func(s *site) {
		for batch := range slices.Chunk(s.names, 1000) {
			var members []any
			for _, name := range batch {
				members = append(members, prefix+name)
			}
			h.Check(s.resp.SAdd(background, "items", members...).Err())
		}
	}
}

// consumeQuotas gives each name a monthly quota, and uses the name's value of it.
func consumeQuotas(s *site) {
	s.post(tenantPath+"/quota-batch", 100, `{"requests":`, "}", func(body []byte, i int) []byte {
		const request = `{"id":%[1]q,"consume":{"quotas":[{"name":%[1]q,"step":"month","limit":1000}],"amount":%d}}`
		return fmt.Appendf(body, request, s.names[i], s.values[i])
	})
}

func insertQuotas(s *site) {
	h.Must(s.db.Exec(`CREATE TABLE quotas (name text PRIMARY KEY, used bigint)`))
	h.Must(s.db.Exec(`INSERT INTO quotas SELECT * FROM unnest($1::text[], $2::bigint[])`,
		pq.Array(s.names), pq.Array(s.values)))
}

// quotaMonth is when the test clock of a node with quota history starts.
var quotaMonth = time.Date(2030, time.January, 15, 0, 0, 0, 0, time.UTC)

func leaveQuotaMonth(s *site) { h.Check(s.api.AdvanceClock(background, quotaMonth.AddDate(0, 3, 0))) }

func monthlyQuota(name string) []quipu.Quota {
	return []quipu.Quota{{Name: name, Step: "month", Limit: quipu.Int(1000)}}
}

func reserveAndSettle(s *site) {
	for i, name := range s.names {
		reservation := h.Must(s.api.Reserve(background, monthlyQuota(name), quipu.Int(1000), time.Minute))
		h.Must(s.api.Settle(background, reservation.ID, quipu.Int(s.values[i])))
	}
}

// daysAgo returns the start of an earlier day. All jobs count from the same day, even if a run passes midnight.
func daysAgo(days int) time.Time { return firstDay.AddDate(0, 0, -days) }

var firstDay = time.Now().UTC().Truncate(24 * time.Hour)

// events returns one event for each name, within a week that starts some days ago.
func (s *site) events(days int) []quipu.Event {
	events := make([]quipu.Event, s.size)
	for i := range events {
		events[i] = quipu.Event{
			ID: fmt.Sprintf("%016x%016x", s.rng.Uint64(), s.rng.Uint64()), Name: h.EventName, Subject: &s.names[i],
			Time:  daysAgo(days).Add(7 * 24 * time.Hour / time.Duration(s.size) * time.Duration(i)),
			Value: new(quipu.Int(s.values[i])),
		}
	}
	return events
}

func (s *site) send(events []quipu.Event) {
	sendBatches(events, func(batch []quipu.Event) { h.Must(s.api.SendEvents(background, batch...)) })
}

func sendEvents(s *site) { s.send(s.events(8)) }

func createEventTable(s *site) { h.Must(s.db.Exec(createEvents)) }

func insertEventRows(s *site) {
	createEventTable(s)
	s.db.insert(s.events(8))
	h.Must(s.db.Exec("VACUUM ANALYZE events"))
}

func eraseNobody(s *site) { h.Check(s.api.EraseSubject(background, "nobody")) }

// erasedCustomers is the number of customers that a job erases. Each erasure has the same work at every size.
const erasedCustomers = 20

// erased returns the number of customers to erase, which leaves at least one.
func (s *site) erased() int { return min(erasedCustomers, s.size-1) }

func eraseCustomers(s *site) {
	for _, name := range s.names[:s.erased()] {
		if s.kind == postgresPeer {
			h.Must(s.db.Exec("DELETE FROM events WHERE subject = $1", name))
		} else {
			h.Check(s.api.EraseSubject(background, name))
		}
	}
}

// encodeExports returns a step that prepares the OTLP exports of one service, with one point for each unit.
func encodeExports(histogram bool) func(*site) {
	return func(s *site) {
		s.exports = newInput(fleet{
			temporality: pmetric.AggregationTemporalityDelta, histogram: histogram,
			senders: 1, series: max(1, s.size/exportsPerRun),
		})
		s.sendExports = s.exports.next(s.Target)
	}
}

// exportPoints sends the exports. Its result comes from a scrape.
func exportPoints(s *site) func() tally {
	s.sendExports()
	return func() tally {
		scrape := h.Must(s.http.Do(http.MethodGet, tenantPath+"/metrics", nil))
		s.exports.verify(scrape)
		var t tally
		for _, total := range scrapedTotals(scrape) {
			t.add(int64(total))
		}
		return t
	}
}

// sendSeats gives each customer one item on one day, and the same item and another on the next.
func sendSeats(s *site) {
	var events []quipu.Event
	for i := range s.names {
		for item, days := range map[string][]int{"ann": {2, 1}, "bob": {1}} {
			for _, day := range days {
				id := fmt.Sprint(s.names[i], item, day)
				events = append(events, quipu.Event{ID: id, Name: "seats", Subject: &s.names[i], Item: &item, Time: daysAgo(day)})
			}
		}
	}
	s.send(events)
}

func insertSeats(s *site) {
	h.Must(s.db.Exec(`CREATE TABLE seats (subject text, item text, day date)`))
	h.Must(s.db.Exec(`INSERT INTO seats SELECT subject, item, $2::date - days
		FROM unnest($1::text[]) AS subject, (VALUES ('ann', 2), ('ann', 1), ('bob', 1)) AS seat (item, days)`,
		pq.Array(s.names), daysAgo(0).Format(time.DateOnly)))
	h.Must(s.db.Exec("VACUUM ANALYZE seats"))
}

// writeEventFile returns a step that writes the events of a week to the site's file.
func writeEventFile(format eventFormat, days int) func(*site) {
	return func(s *site) {
		text := bytes.NewBufferString(format.header)
		for i, e := range s.events(days) {
			fmt.Fprintf(text, format.row, e.ID, e.Time.Format(time.RFC3339), *e.Subject, s.values[i])
		}
		h.Check(os.WriteFile(s.file, text.Bytes(), 0o644))
	}
}

func loadEventFile(flags ...string) func(*site) {
	return func(s *site) { s.quipu(append([]string{"usage", "load", s.file}, flags...)...) }
}

func copyEventFile(s *site) {
	s.psql(`\copy events (id, time, name, subject, value) FROM '` + s.file + `' CSV HEADER`)
}

// writeAccessLog writes a request every 30 seconds, for 500 paths. The values are the sizes of the responses.
func writeAccessLog(s *site) {
	const line = `10.%d.%d.%d - - [%s] "GET /page/%d HTTP/1.1" %d %d "-" "Mozilla/5.0"` + "\n"
	statuses := append(slices.Repeat([]int{200}, 18), 304, 404)
	var text bytes.Buffer
	for i, size := range s.values {
		at := daysAgo(1).Add(time.Duration(i-s.size) * 30 * time.Second).Format("02/Jan/2006:15:04:05 -0700")
		ip := s.rng.IntN(1 + s.size/6)
		fmt.Fprintf(&text, line, ip>>16, ip>>8&255, ip&255, at, s.rng.IntN(500), statuses[s.rng.IntN(len(statuses))], size)
	}
	h.Check(os.WriteFile(s.file, text.Bytes(), 0o644))
}

func importLog(s *site) func() tally {
	s.quipu("import", s.file)
	return func() tally {
		return tally{h.Must(s.api.Get(background, "requests")), h.Must(s.api.Get(background, "bytes"))}
	}
}

// sumLogWithAwk keeps sums like those of quipu import, but only in memory.
func sumLogWithAwk(s *site) func() tally {
	const program = `{ status[$9]++; path[$7]++; clients[$1]; hour = substr($4, 2, 14)
		hourly[hour $9]++; bytes[hour] += $10; daily[substr(hour, 1, 11) $1] }
		END { for (hour in bytes) sum += bytes[hour]; printf "%d %.0f", NR, sum }`
	var t tally
	h.Must(fmt.Sscan(h.Run("awk", program, s.file), &t.rows, &t.sum))
	return t.result
}
