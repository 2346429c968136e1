package cli

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/tool/eventfile"
)

// writeEvents writes the lines to a file, without a final newline, and returns its path. NOW stands for the field time.
func writeEvents(t *testing.T, lines ...string) string {
	t.Helper()
	text := strings.ReplaceAll(strings.Join(lines, "\n"), "NOW", `"time":"`+time.Now().Format(time.RFC3339)+`"`)
	path := filepath.Join(t.TempDir(), "events.jsonl")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestLoad(t *testing.T) {
	startNode(t)
	lines := []string{`{"id":"u",NOW,"name":"users","subject":"ann","labels":{"app":"web"},"item":"x"}` + "\r", " "}
	for i := range loadBatchEvents {
		lines = append(lines, fmt.Sprintf(`{"id":"%d",NOW,"name":"n","value":"0.100000000000000001"}`, i))
	}
	var messages []string
	for _, bad := range []struct{ line, message string }{
		{`{NOW,"name":"n"}`, "id must not be empty"},
		{`{"id":"a","name":"n"}`, "time is required"},
		{`{"id":"a","name":"n","time":"0001-01-01T00:00:00Z"}`, "time is required"},
		{`{"id":"a","name":"n","time":"9999-12-31T23:00:00-05:00"}`, "time must be"},
		{`{"id":"a","name":"n","time":"2001-01-01T00:00:00Z","value":1}`, "rejected (too-old)"},
		{`{"id":"a",NOW,"name":"n","value":null}`, "value must not be empty or null"},
		{`{"id":"a",NOW,"name":"n","item":""}`, "item must not be empty"},
		{`{"id":"a",NOW,"name":"n"},{"id":"b",NOW,"name":"n"}`, "the line continues"},
		{`{"id":"earlier",NOW,"name":"n","value":1}`, "rejected (conflict)"},
	} {
		lines = append(lines, bad.line)
		messages = append(messages, fmt.Sprintf("line %d: %s", len(lines), bad.message))
	}
	file := writeEvents(t, append(lines, `{"id":"last",NOW,"name":"n","value":1}`)...)
	run(t, "event n 0 --id earlier", 0)
	output := run(t, "usage load "+file, exitFailure)
	for _, want := range append(messages, "1002 accepted, 0 duplicates, 9 rejected\n") {
		if !strings.Contains(output, want) {
			t.Errorf("want %q in the output:\n%s", want, output)
		}
	}
	expectExit(t, "usage load --json "+file, exitFailure, `{"accepted":0,"duplicates":1002,"rejected":9,"unknown":0}`)
	expectOutput(t, "get n", "101.000000000000001")
	expectExit(t, "usage report users --by subject,app --csv", 0, ",ann,web,1")

	const good = `{"id":"a",NOW,"name":"other"}`
	expectOutput(t, "usage load "+writeEvents(t, good), "1 accepted, 0 duplicates, 0 rejected")
	expectExit(t, "usage load "+writeEvents(t, good, strings.Repeat("x", 1<<20)),
		exitFailure, "line 2: a line must")
	expectExit(t, "usage load --tenant _node "+writeEvents(t, "", good), exitFailure, "stopped at line 2")
	expectExit(t, "usage load .", exitFailure, "is a directory")
}

// TestLoadRetries loses the first request, or its response.
func TestLoadRetries(t *testing.T) {
	node := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: startNode(t)})
	file := writeEvents(t, `{"id":"a",NOW,"name":"n"}`, `{"id":"b","time":"2999-01-01T00:00:00Z","name":"n"}`)
	for _, lost := range []string{"request", "response"} {
		var posts atomic.Int32
		proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method != http.MethodPost || posts.Add(1) > 1 {
				node.ServeHTTP(w, r)
				return
			}
			if lost == "response" {
				node.ServeHTTP(httptest.NewRecorder(), r)
			}
			w.WriteHeader(http.StatusBadGateway)
		}))
		t.Cleanup(proxy.Close)
		expectExit(t, fmt.Sprintf("usage load --server %s --tenant %s %s", proxy.URL, lost, file),
			exitFailure, "0 rejected, 1 unknown")
		expectOutput(t, "get n --tenant "+lost, "1")
	}
}

// TestLoadLosesServer checks that the advice on a missing server does not replace the advice on a partial load.
func TestLoadLosesServer(t *testing.T) {
	refused := errors.Join(client.ErrNoServer, syscall.ECONNREFUSED)
	l := eventLoader{
		batch: make([]quipu.Event, 1), positions: make([]eventfile.Position, 1),
		send: func(context.Context, ...quipu.Event) ([]client.EventResult, error) {
			return []client.EventResult{{Err: refused}}, refused
		},
	}
	err := errors.Join(l.flush(t.Context()), l.awaitBatch())
	for _, want := range []string{"stopped at", "no server at", "it is safe to load the same events again"} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q in it", err, want)
		}
	}
	if exit, ok := errors.AsType[*exitError](err); !ok || exit.code != exitNoServer {
		t.Errorf("got %v, want the exit code %d", err, exitNoServer)
	}
}

// TestLoadFormats loads the same old events from CSV and from JSON Lines.
func TestLoadFormats(t *testing.T) {
	startNode(t)
	day := time.Now().AddDate(0, -3, 0).Format(time.DateOnly)
	csv := writeEvents(t, "ID;Time;Customer;Qty;App", "1;"+day+" 12:00;42;1,250;web", "2;"+day+" 13:00;;2,000;")
	const flags = " --name n --field subject=customer --field value=qty --label app --time-zone Etc/GMT-1 --decimal comma"
	expectExit(t, "usage load "+csv, exitFailure, `"Qty", such as "1,250"`)
	expectExit(t, "usage load "+csv+flags, exitFailure, "--backfill")
	expectOutput(t, "usage load --backfill "+csv+flags, "2 accepted, 0 duplicates, 0 rejected")
	jsonl := writeEvents(t,
		`{"id":1,"time":"`+day+`T11:00:00Z","name":"n","subject":42,"value":1.25,"labels":{"app":"web"}}`,
		`{"id":"2","time":"`+day+`T12:00:00Z","name":"n","value":2}`)
	expectOutput(t, "usage load --backfill "+jsonl+" "+jsonl, "0 accepted, 4 duplicates, 0 rejected")
	expectOutput(t, `get n{app="web"}`, "1.25")
	expectOutput(t, "get n", "2")
	nobody := writeEvents(t, `{"id":3,NOW,"name":"n","subject":""}`)
	expectExit(t, "usage load "+nobody, exitFailure, "--null ''")
	expectOutput(t, "usage load --null= "+nobody, "1 accepted, 0 duplicates, 0 rejected")

	for args, want := range map[string]string{
		"--field customer=c":                 "is not one of id, time",
		"--field id":                         "is not FIELD=COLUMN",
		"--field id=a --field id=b":          "repeats a field",
		"--field id=a --ignore A":            "also in --ignore",
		"--label a.b":                        "--label NAME=a.b",
		"--id-columns a,b --id-from-content": "only one of",
		csv + ".gz --id-from-content":        "is given twice",
		"--name n --field name=n":            "cannot be combined",
		"--time-zone Mars/Olympus_Mons":      "not an IANA time zone",
		"- -":                                "only once",
	} {
		expectExit(t, "usage load "+csv+" "+args, exitUsage, want)
	}
}

// TestLoadWithoutIDs loads an export that has no key and only dates, and then again as another program would save it.
func TestLoadWithoutIDs(t *testing.T) {
	startNode(t)
	run(t, "usage time-zone America/New_York", 0)
	day := time.Now().AddDate(0, 0, -3).Format(time.DateOnly)
	first := writeEvents(t, "date,sku,user,qty,note", day+",cpu,ann,1.5,a", day+",cpu,ann,1.5,b", day+",gpu,bob,4,c")
	second := writeEvents(t, "qty;date;sku;user\r", "4;"+day+";gpu;bob\r", "1,50;"+day+";cpu;ann\r", "1,5;"+day+";cpu;ann")
	const flags = " --id-from-content --ignore-rest --name n --field time=date --field subject=user --field value=qty " +
		"--label sku"
	expectExit(t, "usage load --time-zone UTC "+first+flags, exitFailure, "in the tenant's zone America/New_York")
	expectOutput(t, "usage load "+first+flags, "3 accepted, 0 duplicates, 0 rejected")
	expectOutput(t, "usage load "+second+flags, "0 accepted, 3 duplicates, 0 rejected")
	expectOutput(t, "usage load --time-zone America/New_York "+first+flags, "0 accepted, 3 duplicates, 0 rejected")
	output := run(t, "usage report n --csv", 0)
	if !strings.Contains(output, "\n"+day+"T00:00:00-0") || !strings.HasSuffix(strings.TrimSpace(output), ",7") {
		t.Errorf("got %s, want 7 on %s", output, day)
	}
}

func TestLoadDryRun(t *testing.T) {
	lines := []string{
		"id,time,name,subject,value,item",
		"1,2027-01-04T12:00:00+01:00,calls,ann,1.5,",
		"2,2027-01-02T00:00:00Z,calls,,2,",
		"1,2027-01-05T00:00:00Z,users,ann,,x",
		"1,2027-01-04T11:00:00Z,calls,ann,1.50,",
	}
	const command = "usage load --dry-run --server 127.0.0.1:1 "
	expectOutput(t, command+writeEvents(t, lines...), `First events:
{"id":"1","time":"2027-01-04T11:00:00Z","name":"calls","subject":"ann","value":1.5}
{"id":"2","time":"2027-01-02T00:00:00Z","name":"calls","value":2}
{"id":"1","time":"2027-01-05T00:00:00Z","name":"users","subject":"ann","item":"x"}

From 2027-01-02T00:00:00Z to 2027-01-05T00:00:00Z

NAME   EVENTS  WITHOUT SUBJECT  WITH ITEM  SUM
calls  2       1                0          3.5
users  1       0                1          0

3 events, 1 duplicates, 0 rejected; this dry run counted nothing`)

	expectExit(t, command+writeEvents(t, append(lines, "2,2027-01-02T00:00:00Z,calls,,3,")...), exitFailure,
		`line 6 has the name "calls" and the id "2" of line 3, but other content`)
	lines = append(lines, "3,2027-01-01,days,,3,")
	for i := range 100 {
		lines = append(lines, fmt.Sprintf("x%d,day %d,calls,,1,", i, i))
	}
	output := run(t, command+"--json "+writeEvents(t, lines...), exitFailure)
	for _, want := range []string{
		`{"id":"3","time":"2027-01-01","name":"days","value":3}`, `"earliest":"2027-01-01"`,
		"95 more rows, up to line 106, have the same invalid field or reason as: time must be",
		`"calls":{"events":2,"withoutSubject":1,"sum":3.5,"items":0}`, `"rejected":100`,
	} {
		if !strings.Contains(output, want) || strings.Count(output, "\n") > 10 {
			t.Errorf("want %q in a short output:\n%s", want, output)
		}
	}
}

// TestLoadInterrupted checks that a load fails if Ctrl-C stops it, even if no row is left to read.
func TestLoadInterrupted(t *testing.T) {
	path := writeEvents(t, `{"id":"1",NOW,"name":"n"}`)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	input, err := eventfile.Open(ctx, []string{path}, eventfile.Options{}, func(int) {})
	if err != nil {
		t.Fatal(err)
	}
	defer input.Close()
	l := eventLoader{input: input, progress: new(progress)}
	l.send = func(_ context.Context, events ...quipu.Event) ([]client.EventResult, error) {
		cancel()
		return make([]client.EventResult, len(events)), nil
	}
	if err := l.load(ctx); err == nil || !strings.HasPrefix(err.Error(), "interrupted; it is safe") {
		t.Errorf("got %v while sending, want an interruption", err)
	}
	command := usageLoadCmd{Files: []string{path}, DryRun: true}
	if err := command.Run(ctx); err == nil || err.Error() != "interrupted; nothing was counted" {
		t.Errorf("got %v while checking, want an interruption", err)
	}
}
