package otlp

import (
	"errors"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

func largestState() *state {
	s := &state{time: -1, resumed: -1, checked: -1, flags: math.MaxUint64, parts: -1, bounds: math.MaxUint64}
	s.values = slices.Repeat([]quipu.Decimal{quipu.Int(math.MaxInt64)}, maxSamples)
	s.values[sumSample] = quipu.NewDecimal(math.MinInt64, quipu.FractionScale-1)
	return s
}

func TestLargestState(t *testing.T) {
	data := largestState().pack()
	if bound := maxStateBytes(maxSamples); len(data) > bound || bound > store.MaxPackedBytes {
		t.Errorf("the state has %d bytes, and its bound is %d", len(data), bound)
	}
	if got, err := unpack("n", data); err != nil || !reflect.DeepEqual(&got, largestState()) {
		t.Errorf("got %+v, %v", got, err)
	}
	for n := range len(data) {
		if _, err := unpack("n", data[:n]); err == nil {
			t.Fatalf("the first %d bytes were decoded", n)
		}
	}
}

// FuzzUnpack checks that unpack never panics, and that it returns only states that it can decode again.
func FuzzUnpack(f *testing.F) {
	f.Add(new(state).pack())
	f.Add(largestState().pack())
	f.Fuzz(func(t *testing.T, data string) {
		s, err := unpack("n", data)
		if err != nil {
			return
		}
		if again, err := unpack("n", s.pack()); err != nil || !reflect.DeepEqual(again, s) {
			t.Errorf("%+v became %+v, %v", s, again, err)
		}
	})
}

func TestUndecodableState(t *testing.T) {
	for _, ofSender := range []bool{false, true} {
		f := newFixture(t, defaults)
		p := testPoint{resource: instance, start: epoch}
		f.export(Accepted, p.at(epoch, 5), testPoint{name: "other", start: epoch}.at(epoch, 1))
		for name := range f.list(timePrefix) {
			isSender := len(name) == len(timePrefix)+senderIDLength
			if isSender == ofSender && strings.Contains(name, senderIDOf(p)) {
				f.do(store.Op{Kind: store.OpSetPacked, Name: name, Options: &store.Options{Payload: "\x00"}})
			}
		}
		if _, err := f.try(p.at(second(1), 7)); !errors.Is(err, quipu.ErrWrongKind) {
			t.Errorf("got %v, want an error", err)
		}
		f.check("m_total", "5", "other_total", "1")

		f.forget()
		if left := f.list(timePrefix); len(left) != 1 {
			t.Errorf("the cleanup left %v, want only the damaged state", left)
		}
	}
}

func senderIDOf(p testPoint) string {
	rm := newRequest(p).metrics.ResourceMetrics().At(0)
	return new(converter).resource(rm, sortAttributes(nil, rm.Resource().Attributes())).senderID
}
