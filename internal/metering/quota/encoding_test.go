package quota

import (
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
)

// TestStoredReply fixes what a request ID stores, which later releases must recognize.
func TestStoredReply(t *testing.T) {
	f := newFixture(t, "Asia/Kolkata", noon)
	backend := &recordingBackend{Backend: f.Backend}
	f.Backend = backend
	req := Request{Action: Consume, Quotas: []Quota{per(metering.Day, "api", "10").by("3")}}
	f.do(req)
	f.expect(fmt.Sprintf("%x %x", req.fingerprint(), backend.reply),
		"9c2e16b5b0a8da7 0202d080f08e0eb0b502d0c6fa8e0eb0b50280b9a8161400060000000e00000000")
}

// FuzzEncoding checks that the decoders accept only complete messages, and that those survive a round trip.
func FuzzEncoding(f *testing.F) {
	quotas := []Quota{per(metering.Year, "api", "1.5").from("2026-01-31").by("0.5")}
	status := Status{Name: "api", Step: "year", Period: time.Unix(1e9, 0).In(time.FixedZone("", -1800)), Used: dec("0.1")}
	in := input{Request{Action: Settle, Quotas: quotas, ReservationID: "r", DefaultAmount: new(dec("2"))}, "UTC"}
	f.Add(in.encode())
	f.Add(`{"Consumed":[]}`)
	for _, result := range []Result{
		{Quotas: []Status{status}},
		{Err: &Denial{status, dec("7")}},
		{Reservation: &Reservation{ID: "r", Quotas: []quipu.ReservedQuota{{QuotaStatus: status}}}, Err: quipu.ErrReservationClosed},
	} {
		f.Add(string(appendReply(nil, &result)))
	}
	f.Fuzz(func(t *testing.T, data string) {
		if in, ok := decodeInput(data); ok {
			again, ok := decodeInput(in.encode())
			_, truncatedOK := decodeInput(data[:len(data)-1])
			if !ok || truncatedOK || !reflect.DeepEqual(again, in) {
				t.Errorf("input: got %+v, want %+v; accepted when truncated: %t", again, in, truncatedOK)
			}
		}
		if result, ok := decodeReply(data, quotas); ok {
			encoded := string(appendReply(nil, &result))
			again, ok := decodeReply(encoded, quotas)
			_, truncatedOK := decodeReply(data[:len(data)-1], quotas)
			if !ok || truncatedOK || string(appendReply(nil, &again)) != encoded {
				t.Errorf("reply: got %+v, want %+v; accepted when truncated: %t", again, result, truncatedOK)
			}
		}
	})
}
