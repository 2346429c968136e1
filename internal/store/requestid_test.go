package store

import (
	"strings"
	"testing"
	"time"
)

func TestParseRequestID(t *testing.T) {
	source := NewIDSource(nil)
	for range 100 {
		id := source.Next()
		for _, text := range []string{id.String(), strings.ToUpper(id.String())} {
			if got, err := ParseRequestID(text); err != nil || got != id {
				t.Fatalf("ParseRequestID(%q) = %+v, %v; want %+v", text, got, err, id)
			}
		}
	}
	text := source.Next().String()
	for name, key := range map[string]string{
		"invalid digit": text[:35] + "g",
		"version 4":     text[:14] + "4" + text[15:],
		"wrong variant": text[:19] + "c" + text[20:],
		"missing dash":  text[:8] + "0" + text[9:],
		"too short":     text[:35],
	} {
		if got, err := ParseRequestID(key); err != nil || got.IsUUIDv7 || got.Key != key {
			t.Errorf("%s: got %+v, %v; want opaque key %q", name, got, err, key)
		}
	}
	for _, invalid := range []string{"", "a b", "é", strings.Repeat("x", MaxKeyBytes+1)} {
		if got, err := ParseRequestID(invalid); err == nil {
			t.Errorf("ParseRequestID(%q) = %+v, want an error", invalid, got)
		}
	}
}

// TestClockSetBack checks that IDs stay monotonic after a small backward clock step, but follow the
// clock after a large correction.
func TestClockSetBack(t *testing.T) {
	now := time.UnixMilli(1_700_000_000_000)
	source := NewIDSource(func() time.Time { return now })
	first := source.Next()
	now = now.Add(-time.Second)
	if id := source.Next(); id.Key <= first.Key {
		t.Errorf("got ID %v, want an ID greater than %v", id, first)
	}
	now = now.Add(24 * time.Hour)
	source.Next()
	now = now.Add(-24 * time.Hour)
	if got := source.Next().Time(); got != now.UnixMilli() {
		t.Errorf("got timestamp %d, want %d", got, now.UnixMilli())
	}
}
