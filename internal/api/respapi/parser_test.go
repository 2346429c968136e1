package respapi

import (
	"math"
	"testing"
)

func TestParseInt(t *testing.T) {
	for text, want := range map[string]int64{
		"0": 0, "7": 7, "-10": -10, "9223372036854775807": math.MaxInt64, "-9223372036854775808": math.MinInt64,
	} {
		if got, ok := parseInt([]byte(text)); !ok || got != want {
			t.Errorf("parseInt(%q) = %d, %v, want %d", text, got, ok, want)
		}
	}
	for _, text := range []string{
		"", "-", "-0", "00", "01", "-01", "+1", "-+1", "--1", " 1", "1 ", "1_0", "0x1", "1.0", "9223372036854775808", "-9223372036854775809",
	} {
		if got, ok := parseInt([]byte(text)); ok {
			t.Errorf("parseInt(%q) = %d, want a rejection", text, got)
		}
	}
}
