package otlp

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"runtime"
	"slices"
	"strings"
	"testing"

	"go.opentelemetry.io/collector/pdata/pmetric"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/quipudb/quipu"
)

func reserveAny(int) error { return nil }

// nest wraps content in messages with the given field numbers, outermost first.
func nest(content []byte, fields ...protowire.Number) []byte {
	for _, field := range slices.Backward(fields) {
		content = protowire.AppendBytes(protowire.AppendTag(nil, field, protowire.BytesType), content)
	}
	return content
}

func TestMalformedBodies(t *testing.T) {
	const attribute = `{"resourceMetrics":[{"resource":{"attributes":[{"value":`
	deepJSON := attribute + strings.Repeat(`{"arrayValue":{"values":[`, 100) + strings.Repeat(`]}}`, 100) + `}]}}]}`
	for encoding, bodies := range map[Encoding][]string{
		JSON: {"", "null", "[]", "{", "{}{}", `{"resourceMetrics":[{}]`, `{"resourceMetrics":7}`, `{"":1,"resourceMetrics":[]}`, deepJSON},
		Protobuf: {
			"\x0a", "\x0a\x02\x0a", "\x08\x01", "\x00", strings.Repeat("\x7b", 1e6),
			string(nest(nest(nil, slices.Repeat([]protowire.Number{5, 1}, 40)...), 1, 1, 1, 2)),
			string(nest(nest(nil, slices.Repeat([]protowire.Number{2, 6, 1}, 25)...), 1, 1000, 2, 9, 1, 8, 7)),
		},
	} {
		for _, body := range bodies {
			if _, err := encoding.Decode([]byte(body), reserveAny); !errors.Is(err, quipu.ErrInvalid) {
				t.Errorf("%s %.40q: got %v, want an invalid body", encoding, body, err)
			}
		}
	}
}

// TestDecodeReservesEnough repeats the smallest encoding of each list element, and measures the decoded size.
func TestDecodeReservesEnough(t *testing.T) {
	const n = 20_000
	bodies := make(map[string]Encoding)
	for _, path := range [][]protowire.Number{
		{1}, {1, 1, 1}, {1, 1, 3}, {1, 1, 3, 3}, {1, 2}, {1, 1000}, {1, 2, 1, 3}, {1, 2, 2}, {1, 2, 2, 12},
		{1, 2, 2, 5, 1}, {1, 2, 2, 7, 1}, {1, 2, 2, 7, 1, 5}, {1, 2, 2, 7, 1, 7}, {1, 2, 2, 7, 1, 5, 7},
		{1, 2, 2, 9, 1}, {1, 2, 2, 9, 1, 8}, {1, 2, 2, 9, 1, 9}, {1, 2, 2, 10, 1}, {1, 2, 2, 10, 1, 1}, {1, 2, 2, 10, 1, 11},
		{1, 2, 2, 11, 1}, {1, 2, 2, 11, 1, 6}, {1, 2, 2, 11, 1, 7}, {1, 1, 1, 2, 5, 1}, {1, 1, 1, 2, 6, 1},
	} {
		last := len(path) - 1
		bodies[string(nest(bytes.Repeat(nest(nil, path[last]), n), path[:last]...))] = Protobuf
	}
	bodies[string(nest(make([]byte, n), 1, 2, 2, 10, 1, 8, 2))] = Protobuf
	const points = `{"resourceMetrics":[{"scopeMetrics":[{"metrics":[{"exponentialHistogram":{"dataPoints":[`
	bodies[points+strings.Repeat("{},", n)+`{}]}}]}]}]}`] = JSON
	bodies[points+strings.Repeat("null,", n)+`{}]}}]}]}]}`] = JSON
	bodies[points+`{"positive":{"bucketCounts":[`+strings.Repeat("0,", n)+`0]}}]}}]}]}]}`] = JSON
	heapBytes := func() int {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	for text, encoding := range bodies {
		body, reserved, before := []byte(text), 0, heapBytes()
		req, err := encoding.Decode(body, func(n int) error { reserved = n; return nil })
		if used := heapBytes() - before; err != nil || used > reserved {
			t.Errorf("%.120q: uses %d bytes, but reserved %d; error %v", text, used, reserved, err)
		}
		runtime.KeepAlive(req)
	}
	if _, err := Protobuf.Decode(nil, func(int) error { return quipu.ErrBusy }); !errors.Is(err, quipu.ErrBusy) {
		t.Errorf("got %v, want the error of reserve", err)
	}
}

// TestJSONTypeErrorIsReserved covers a string in place of a message. pdata continues after that error, and decodes
// the contents of the string.
func TestJSONTypeErrorIsReserved(t *testing.T) {
	body := []byte(`{"resourceMetrics":["` + strings.Repeat(",{}", 50_000) + `"]}`)
	reserved := 0
	allocations := testing.AllocsPerRun(1, func() {
		if _, err := JSON.Decode(body, func(n int) error { reserved = n; return nil }); !errors.Is(err, quipu.ErrInvalid) {
			t.Errorf("got %v, want an invalid body", err)
		}
	})
	if int(allocations)*smallMessageBytes > reserved {
		t.Errorf("made %v allocations, but reserved %d bytes", allocations, reserved)
	}
}

func FuzzProtobuf(f *testing.F) { fuzzExport(f, Protobuf, &pmetric.ProtoMarshaler{}) }
func FuzzJSON(f *testing.F)     { fuzzExport(f, JSON, &pmetric.JSONMarshaler{}) }

// fuzzExport checks that any body is either rejected, or has one outcome per point and creates only canonical series.
// Sending it again must change nothing.
func fuzzExport(f *testing.F, encoding Encoding, marshaler pmetric.Marshaler) {
	labels := attrs{"service.name": "web", "a.b": 1, "nested": attrs{"list": []any{0.5, true, []byte("x")}}}
	for _, p := range []testPoint{{start: epoch}, {delta: true}, {}} {
		p.attrs, p.resource, p.bounds = labels, labels, []float64{0.5}
		body, _ := marshaler.MarshalMetrics(newRequest(p.at(epoch, 1.5), p.at(second(1), 1), p.at(epoch, 2.5, 1, 2)).metrics)
		f.Add(body)
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		req, err := encoding.Decode(body, reserveAny)
		if err != nil {
			if !errors.Is(err, quipu.ErrInvalid) || len(encoding.Status(err.Error())) == 0 {
				t.Fatalf("got error %v", err)
			}
			return
		}
		f := newFixture(t, defaults)
		var totals [2]map[string]quipu.Decimal
		for i := range totals {
			report, err := f.receiver.Export(context.Background(), f.tenant, req)
			if err != nil {
				t.Fatal(err)
			}
			points := int64(req.Points())
			for _, n := range report.Points {
				points -= n
			}
			if rejected, _ := report.Rejected(); points != 0 || rejected > 0 && len(encoding.Response(report)) == 0 {
				t.Fatalf("got outcomes %v for %d points", report.Points, req.Points())
			}
			if totals[i] = f.list(""); report.Points[Conflict] > 0 {
				return // a negative sum can make a later attempt succeed
			}
		}
		if !maps.Equal(totals[0], totals[1]) {
			t.Errorf("a retry changed the totals from %v to %v", totals[0], totals[1])
		}
		for name := range totals[0] {
			if _, _, ok := quipu.ParseSeriesName(name); !ok {
				t.Errorf("%q is not a canonical series name", name)
			}
		}
	})
}
