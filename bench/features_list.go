package main

import (
	"slices"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
)

// featureList defines the cases of the scenario "features", and the rows of its table.
var featureList = []feature{
	{name: "adds", size: 5000, writes: true, server: embeddedNode, peer: redisPeer, jobs: []job{
		{"batch", "http", "Adds in batches", each(1), addBatches, addBatches},
		{"batch", "resp", "Adds in pipelines", each(1), addPipelines, addPipelines},
		{"hincrby", "resp", "`HINCRBY` in pipelines", allValues, fieldIncrements, fieldIncrements},
	}},
	{name: "lone-adds", size: 100, writes: true, server: embeddedNode, peer: redisPeer, jobs: []job{
		{"add", "http", "Adds, one at a time", each(1), loneAdds, loneAdds},
	}},
	{name: "commands", size: 3, writes: true, server: embeddedNode, peer: redisPeer, jobs: []job{
		{"add", "cli", "`quipu add`", allValues, addCommands, addCommands},
	}},
	{
		name: "counters", size: 10_000, server: embeddedNode, peer: redisPeer,
		load: steps(setCounters, (*site).restart), loadPeer: setCounters,
		jobs: []job{
			{"get", "resp", "`GET` in pipelines", allValues, getCounters, getCounters},
			{"list", "resp", "List counters", allValues, scanAll, scanAll},
			{"list", "http", "List counters", allValues, getPages("/counters?limit=1000"), scanAll},
			{"list", "cli", "List counters", allValues, runCommand("list", column{"cus_", 0}), scanAll},
			{"list", "go", "List counters", allValues, goCounters, scanAll},
			{"list", "python", "List counters", allValues, runScript("python", "counters"), runScript("python", "redis")},
			{
				"list", "typescript", "List counters", allValues,
				runScript("typescript", "counters"), runScript("typescript", "redis"),
			},
			{"scrape", "http", "Scrape counters", allValues, getText("/metrics", column{"cus_", -1}), nil},
		},
	},
	{
		name: "patterns", size: 10_000, server: embeddedNode, peer: redisPeer,
		load: steps(setCounters, setJobKeys, (*site).restart), loadPeer: steps(setCounters, setJobKeys),
		jobs: []job{
			{"scan", "resp", "`SCAN MATCH job:*`, per stored key", jobKeys, scanJobKeys, scanJobKeys},
		},
	},
	{
		name: "small-keys", size: 2000, server: embeddedNode, peer: redisPeer, load: fillSmallKeys, loadPeer: fillSmallKeys,
		jobs: []job{
			{"hgetall", "resp", "`HGETALL` of 10 fields, in pipelines", each(few), getSmallHashes, getSmallHashes},
			{"smembers", "resp", "`SMEMBERS` of 10 items, in pipelines", each(few), getSmallSets, getSmallSets},
		},
	},

	{name: "new-set", size: 20_000, writes: true, server: embeddedNode, peer: redisPeer, jobs: []job{
		{"add", "http", "`POST /items`, new set", each(1), itemPosts(""), memberAdds("")},
		{"add", "resp", "`SADD`, new set", each(1), memberAdds(""), memberAdds("")},
	}},
	{
		name: "stored-set", size: 20_000, writes: true, server: embeddedNode, peer: redisPeer,
		load: steps(postItems(""), (*site).restart), loadPeer: addMembers(""),
		jobs: []job{
			{"known", "http", "`POST /items`, known items", each(1), itemPosts(""), memberAdds("")},
			{"new", "http", "`POST /items`, new items", twiceTheItems, itemPosts("new-"), memberAdds("new-")},
		},
	},
	{
		name: "items", size: 10_000, server: embeddedNode, peer: redisPeer,
		load: steps(postItems(""), (*site).restart), loadPeer: addMembers(""),
		jobs: []job{
			{"list", "resp", "List items", each(1), scanMembers, scanMembers},
			{"list", "go", "List items", each(1), goItems, scanMembers},
		},
	},

	{
		name: "writes", size: 5000, writes: true, server: embeddedNode, peer: postgresPeer, loadPeer: createJobSchema,
		jobs: []job{
			{"event", "http", "Events in batches", each(1), eventBatches, eventBatches},
			{"consume", "http", "Consumes in batches", each(1), consumeBatches, consumeBatches},
		},
	},
	{name: "reservations", size: 50, writes: true, server: embeddedNode, jobs: []job{
		{"settle", "go", "Reserve and settle, one at a time", allValues, writeThen(reserveAndSettle, goQuotas), nil},
	}},
	{name: "balances", size: 50, server: embeddedNode, load: consumeQuotas, jobs: []job{
		{"balance", "go", "Balances, one at a time", allValues, goBalances, nil},
	}},
	{
		name: "quotas", size: 10_000, server: embeddedNode, flags: []string{"--memory-limit=256MiB"}, peer: postgresPeer,
		load: steps(consumeQuotas, (*site).restart), loadPeer: insertQuotas,
		jobs: []job{
			{"list", "http", "List quotas", allValues, getPages("/quotas?limit=1000"), selectQuotas},
			{"list", "cli", "List quotas", allValues, runCommand("quota list", column{"cus_", 0}), runPsql("TABLE quotas")},
			{"list", "go", "List quotas", allValues, goQuotas, selectQuotas},
			{"list", "python", "List quotas", allValues, runScript("python", "quotas"), nil},
			{"list", "typescript", "List quotas", allValues, runScript("typescript", "quotas"), nil},
			{"scrape", "http", "Scrape quotas", allValues, scrapeQuotas, nil},
			{"busy-scrape", "http", "Scrape quotas while a tenant posts items", allValues, besideItems(scrapeQuotas), nil},
			{"search", "http", "Search quotas, per stored quota", firstValue, searchQuotas, searchQuotas},
		},
	},
	{
		name: "quota-history", size: 10_000, server: embeddedNode, testClock: quotaMonth, peer: postgresPeer,
		load: steps(consumeQuotas, leaveQuotaMonth), loadPeer: insertQuotas,
		jobs: []job{
			{"list", "http", "List the quotas of an earlier month", allValues, listQuotaMonth, selectQuotas},
			{"started", "http", "List the periods that began in a month", allValues, listStartedPeriods, selectQuotas},
			{"check", "go", "Read 100 quotas of an earlier month, per stored quota", firstHundred, checkQuotaMonth, nil},
		},
	},

	{
		name: "usage", size: 10_000, server: embeddedNode, peer: postgresPeer,
		load: steps(sendEvents, (*site).restart), loadPeer: insertEventRows,
		jobs: []job{
			{"report", "http", "Report by subject", allValues, reportPages, selectReport},
			{"report", "cli", "Report by subject", allValues, runCommand(reportCommand, lastColumn), runPsql(reportSQL)},
			{"report", "go", "Report by subject", allValues, goReport, selectReport},
			{"report", "python", "Report by subject", allValues, runScript("python", "report"), nil},
			{"report", "typescript", "Report by subject", allValues, runScript("typescript", "report"), nil},
			{"csv", "cli", "Report by subject as CSV", allValues, runCommand(reportCommand+" --csv", lastColumn), copyReport},
			{"top", "http", "Top 10, per stored subject", topValues, getPages(reportPath + "&top=10"), selectTop},
			{"export", "cli", "`quipu export` of usage", allValues, runCommand("export", lastColumn), copyAsJSON},
		},
	},
	{
		name: "erasure", size: 10_000, server: embeddedNode, peer: postgresPeer,
		load: steps(sendEvents, eraseNobody, (*site).restart), loadPeer: insertEventRows,
		jobs: []job{{"report", "http", "Report by subject after an erasure", allValues, reportPages, selectReport}},
	},
	{
		name: "erasing", size: 2000, writes: true, server: embeddedNode, peer: postgresPeer,
		load: sendEvents, loadPeer: insertEventRows,
		jobs: []job{{
			"erase", "go", "Erase 20 subjects, per stored subject", remainingValues,
			writeThen(eraseCustomers, reportPages), writeThen(eraseCustomers, selectReport),
		}},
	},
	{
		name: "distinct", size: 1000, server: embeddedNode, peer: postgresPeer,
		load: steps(sendSeats, (*site).restart), loadPeer: insertSeats,
		jobs: []job{{"report", "http", "Distinct items of two days, by subject", each(2), reportSeats, selectSeats}},
	},
	{name: "backup", size: 5000, writes: true, server: embeddedNode, load: sendEvents, jobs: []job{
		{"backup", "cli", "`quipu backup`, per subject", allValues, backUp, nil},
	}},

	{name: "sums", size: 5000, writes: true, server: embeddedNode, load: encodeExports(false), jobs: []job{
		{"export", "otlp", "Points of sums", exportedTotals, exportPoints, nil},
	}},
	{name: "histograms", size: 1000, writes: true, server: embeddedNode, load: encodeExports(true), jobs: []job{
		{"export", "otlp", "Points of histograms", exportedTotals, exportPoints, nil},
	}},
	{
		name: "services", size: 2000, server: embeddedNode,
		load: steps(encodeExports(true), func(s *site) { s.sendExports() }, (*site).restart),
		jobs: []job{{"routes", "http", "A service's routes, per stored point", allRequests, getRoutes, nil}},
	},

	{
		name: "csv", size: 5000, writes: true, server: embeddedNode, peer: postgresPeer,
		load: writeEventFile(csvEvents, 8), loadPeer: steps(writeEventFile(csvEvents, 8), createEventTable),
		jobs: []job{{
			"load", "cli", "`quipu usage load` of CSV", allValues,
			writeThen(loadEventFile(), reportPages), writeThen(copyEventFile, selectReport),
		}},
	},
	{
		name: "jsonl", size: 5000, writes: true, server: embeddedNode, load: writeEventFile(jsonEvents, 8),
		jobs: []job{
			{"load", "cli", "`quipu usage load` of JSON Lines", allValues, writeThen(loadEventFile(), reportPages), nil},
		},
	},
	{
		name: "backfill", size: 5000, writes: true, server: embeddedNode, peer: postgresPeer,
		load: writeEventFile(csvEvents, 400), loadPeer: steps(writeEventFile(csvEvents, 400), createEventTable),
		jobs: []job{{
			"load", "cli", "`quipu usage load --backfill` of CSV", allValues,
			writeThen(loadEventFile("--backfill"), reportPages), writeThen(copyEventFile, selectReport),
		}},
	},
	{
		name: "logs", size: 20_000, writes: true, server: embeddedNode, peer: awkPeer,
		load: writeAccessLog, loadPeer: writeAccessLog,
		jobs: []job{{"import", "cli", "`quipu import`, per line", allValues, importLog, sumLogWithAwk}},
	},

	{
		name: "store-writes", size: 5000, writes: true, server: postgresNode, peer: postgresPeer, loadPeer: createJobSchema,
		jobs: []job{
			{"event", "http", "On PostgreSQL: events in batches", each(1), eventBatches, eventBatches},
			{"consume", "http", "On PostgreSQL: consumes in batches", each(1), consumeBatches, consumeBatches},
			{"items", "http", "On PostgreSQL: `POST /items`", each(1), itemPosts(""), nil},
		},
	},
	{
		name: "store-reads", size: 5000, server: postgresNode, peer: postgresPeer,
		load: steps(sendEvents, consumeQuotas, (*site).restart), loadPeer: steps(insertEventRows, insertQuotas),
		jobs: []job{
			{"report", "http", "On PostgreSQL: report by subject", allValues, reportPages, selectReport},
			{"quotas", "http", "On PostgreSQL: list quotas", allValues, getPages("/quotas?limit=1000"), selectQuotas},
		},
	},
}

const (
	reportPath    = "/usage?name=" + h.EventName + "&by=subject&step=total"
	reportCommand = "usage report " + h.EventName + " --by subject --step total"
	reportSQL     = "SELECT subject, sum(value) FROM events WHERE name = '" + h.EventName + "' GROUP BY 1"
)

// These actions are too long for a row of featureList, or are in several rows.
var (
	addBatches      = exactWrites(h.Adds, 100, h.Writes.HTTP)
	addPipelines    = exactWrites(h.Adds, 100, h.Writes.RESP)
	loneAdds        = exactWrites(h.Adds, 1, h.Writes.HTTP)
	eventBatches    = exactWrites(h.Events, 100, h.Writes.HTTP)
	consumeBatches  = exactWrites(h.Consumes, 100, h.Writes.HTTP)
	addCommands     = writeThen(addWithCommands, getCounters)
	fieldIncrements = writeThen(incrementFields, getFields)

	scanAll     = scanCounters("", 1000)
	scanJobKeys = scanCounters("job:*", 100)

	scrapeQuotas   = getText("/metrics/quotas", column{"quipu_quota_used{", -1})
	listQuotaMonth = getPages("/quotas?limit=1000&step=month&at=" + quotaMonth.Format(time.DateOnly))
	selectQuotas   = selectRows("TABLE quotas")

	listStartedPeriods = getPages("/quotas?limit=1000&step=month&startedIn=" + quotaMonth.Format("2006-01"))

	reportPages  = getPages(reportPath + "&limit=50000")
	selectReport = selectRows(reportSQL)
	selectTop    = selectRows(reportSQL + " ORDER BY 2 DESC LIMIT 10")
	copyReport   = runPsql("COPY (" + reportSQL + ") TO STDOUT CSV")
	copyAsJSON   = runPsql(`COPY (SELECT row_to_json(day) FROM
		(SELECT name, time::date, subject, sum(value) FROM events GROUP BY 1, 2, 3) AS day) TO STDOUT`)

	seatsFrom, seatsTo = daysAgo(2).Format(time.DateOnly), daysAgo(0).Format(time.DateOnly)

	reportSeats = getPages("/usage?name=seats&by=subject&step=total&limit=50000&from=" + seatsFrom + "&to=" + seatsTo)
	selectSeats = selectRows("SELECT subject, count(DISTINCT item) FROM seats WHERE day >= $1 AND day < $2 GROUP BY 1",
		seatsFrom, seatsTo)
)

func itemPosts(prefix string) action  { return writeThen(postItems(prefix), countMembers) }
func memberAdds(prefix string) action { return writeThen(addMembers(prefix), countMembers) }

// The following functions return the results that jobs must have.

// each returns the result that has one row with the same value for each unit.
func each(value int64) func(*site) tally {
	return func(s *site) tally { return tally{int64(s.size), int64(s.size) * value} }
}

func allValues(s *site) tally     { return tallyOf(s.values) }
func firstValue(s *site) tally    { return tallyOf(s.values[:1]) }
func firstHundred(s *site) tally  { return tallyOf(s.values[:min(100, s.size)]) }
func jobKeys(*site) tally         { return tally{few, few} }
func twiceTheItems(s *site) tally { return tally{2 * int64(s.size), 2 * int64(s.size)} }

func remainingValues(s *site) tally { return tallyOf(s.values[s.erased():]) }
func exportedTotals(s *site) tally  { return tallyOf(s.exports.totals[0]) }
func allRequests(s *site) tally     { return tally{1, exportedTotals(s).sum} }

func topValues(s *site) tally {
	return tallyOf(slices.Sorted(slices.Values(s.values))[max(0, s.size-10):])
}

func tallyOf(values []int64) (t tally) {
	for _, value := range values {
		t.add(value)
	}
	return t
}
