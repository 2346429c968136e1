package metering

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

func TestTally(t *testing.T) {
	now := mustParse(t, "2026-03-01T12:00:00Z")
	cfg := &Config{HourlyRetention: 48 * time.Hour, DailyRetention: 240 * time.Hour}
	tally := NewTally(&Calendar{Tenant: "t", Now: now, Location: mustLoadZone(t, "Asia/Kolkata")}, cfg)
	half, largest := quipu.NewDecimal(0, quipu.FractionScale/2), quipu.Int(math.MaxInt64)
	for _, delta := range []quipu.Decimal{half, half, largest, half} {
		tally.Add("total", delta)
	}
	tally.AddHistory(`c{a="b"}`, now, half)
	tally.AddEvent(`c{a="b"}`, "ann", now.Add(30*time.Minute), quipu.Int(2)) // must not get the fraction
	tally.AddHistory(`c{a="b"}`, now.Add(29*time.Minute), half)
	for _, item := range []string{"x", "y", "x"} {
		tally.AddItem("s", item)
		tally.AddItemHistory("s", "", now, item)
	}
	bytes := tally.Bytes()

	var got []string
	for _, op := range tally.Ops() {
		line := fmt.Sprint(op.Kind, " ", op.Tenant, " ", strings.TrimPrefix(op.Name, "\x01"), " ", op.Value, op.Member)
		for field, cell := range store.Fields(&op) {
			line += fmt.Sprint(" ", field, cell)
		}
		if op.Options != nil && op.Options.Expiry.Absolute {
			line += time.UnixMilli(op.Options.Expiry.Ms).UTC().Format(" until 01-02T15:04")
		}
		got, bytes = append(got, line), bytes-store.MaxEncodedOpSize(&op)
	}
	// March ends on the 31st at 18:30 UTC.
	const hours, days = " until 04-02T20:30", " until 04-10T20:30"
	const daySet, monthSet = "b/s{sd20260228183000 20260228183000", "b/s{sm20260228183000 20260228183000"
	want := []string{
		"add t total 1", "add t total 9223372036854775807.5", // one operation would overflow
		"addItem t months 01772303400 1775154600 1775845800",
		`add t b/c{ch20260228183000 20260301113000{a="b"} 1` + hours,
		`add t b/c{cd20260228183000 20260228183000{a="b"} 3` + days,
		`add t c{a="b"} 2`,
		`add t b/c{ch20260228183000 20260301123000{a="b"} 2` + hours,
		"addItem t s 0x", "addItem t " + daySet + " 0x", "addItem t " + monthSet + " 0x",
		"addItem t s 0y", "addItem t " + daySet + " 0y", "addItem t " + monthSet + " 0y",
		`addCells t u/c{ch20260228183000 1 ann {a="b"}{1080 2}` + hours,
		`addCells t u/c{cd20260228183000 1 ann {a="b"}{0 2}` + days,
		"expire t " + daySet + " 0" + days, "expire t " + monthSet + " 0" + days,
	}
	if !slices.Equal(got, want) || bytes != 0 {
		t.Errorf("got Bytes off by %d, and\n%s\nwant\n%s", bytes, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}
