package httpapi

import (
	"encoding/json/v2"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// expectSameAsMarshal checks that encode and json.Marshal produce the same bytes, or both fail.
func expectSameAsMarshal[T any](t *testing.T, encode func(T, bool) ([]byte, error), v T) {
	t.Helper()
	for quoted, options := range encodeOptions {
		want, wantErr := json.Marshal(v, options)
		got, err := encode(v, quoted)
		if (err == nil) != (wantErr == nil) || err == nil && string(got) != string(want)+"\n" {
			t.Errorf("got %s, %v\nwant %s, %v", got, err, want, wantErr)
		}
	}
}

func TestEncodeUsage(t *testing.T) {
	const text = "\"\\\n<é\u2028]}"
	start := time.Date(2026, 3, 1, 0, 0, 0, 0, time.FixedZone("", 5*3600+1800))
	rows := []quipu.UsageRow{
		{},
		{Start: start, End: start.Add(time.Hour), Subject: text, Value: quipu.NewDecimal(-3, 1)},
		{Start: start, End: start.Add(time.Millisecond), Labels: map[string]string{"b": text, "a": "", "C": "1"}},
		{Start: start.UTC(), Labels: map[string]string{"d": "2"}, Value: quipu.Int(1 << 62)},
		{End: start.AddDate(10_000, 0, 0)},
		{Subject: "\xff"},
		{Labels: map[string]string{"a": "\xff"}},
	}
	expectSameAsMarshal(t, encodeUsage, quipu.Usage{Name: text})
	for _, first := range rows {
		for _, second := range rows {
			expectSameAsMarshal(t, encodeUsage, quipu.Usage{Cursor: "c", Rows: []quipu.UsageRow{first, second}})
		}
	}
}
