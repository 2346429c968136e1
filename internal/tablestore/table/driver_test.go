package table

import (
	"strings"
	"testing"
)

func TestLayoutWithDefaults(t *testing.T) {
	first, err := Layout{}.WithDefaults()
	second, _ := Layout{}.WithDefaults()
	if err != nil || first.Shards != DefaultShards || first.ClusterID == second.ClusterID {
		t.Errorf("defaults = %+v and %+v, %v", first, second, err)
	}
	largest := Layout{ClusterID: [16]byte{1}, Shards: MaxShards}
	if got, err := largest.WithDefaults(); got != largest || err != nil {
		t.Errorf("WithDefaults() = %+v, %v; want %+v", got, err, largest)
	}
	for _, invalid := range []Layout{{Shards: -1}, {Shards: MaxShards + 1}} {
		if _, err := invalid.WithDefaults(); err == nil {
			t.Errorf("%+v was accepted", invalid)
		}
	}
}

func TestLayoutMatch(t *testing.T) {
	stored := Layout{ClusterID: [16]byte{1}, Shards: 2}
	for _, same := range []Layout{{}, {Shards: 2}, stored} {
		if err := same.Match(stored); err != nil {
			t.Errorf("%+v: %v", same, err)
		}
	}
	for _, different := range []Layout{{Shards: 3}, {ClusterID: [16]byte{2}}} {
		if err := different.Match(stored); err == nil || !strings.Contains(err.Error(), "quipu restore") {
			t.Errorf("%+v: got %v, want an error with the remedy", different, err)
		}
	}
}

// TestBlobKey pins the stored format.
func TestBlobKey(t *testing.T) {
	id := BlobID{Shard: 1, Epoch: 2, Token: Token{0xab}, Number: 10}
	if got := id.String(); got != "1-2-ab000000000000000000000000000000-10" {
		t.Errorf("String() = %s", got)
	}
}
