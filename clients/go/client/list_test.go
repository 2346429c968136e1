package client

import (
	"testing"
	"time"
)

// TestNextPageSize checks that the page size shrinks for a slow store and grows for a fast store.
func TestNextPageSize(t *testing.T) {
	size := initialPageSize
	for range 10 {
		size = nextPageSize(size, 2*slowPageLatency)
	}
	if size != minPageSize {
		t.Errorf("slow store: got page size %d, want %d", size, minPageSize)
	}
	for range 10 {
		size = nextPageSize(size, time.Millisecond)
	}
	if size != maxPageSize {
		t.Errorf("fast store: got page size %d, want %d", size, maxPageSize)
	}
}
