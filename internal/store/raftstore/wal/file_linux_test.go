package wal

import (
	"bytes"
	"os"
	"testing"
)

// TestDirectWriteRefused: some file systems let a file be opened for direct
// writes and then refuse them, with the error that a badly aligned one gets
// here. What can't be written directly is written through the page cache.
func TestDirectWriteRefused(t *testing.T) {
	name := t.TempDir() + "/f"
	if err := os.WriteFile(name, make([]byte, 4*BlockBytes), 0o600); err != nil {
		t.Fatal(err)
	}
	f, err := DiskFS().OpenDurable(name)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	want := bytes.Repeat([]byte{7}, BlockBytes)
	misaligned := alignedBuffer(2 * BlockBytes)[8 : 8+BlockBytes]
	copy(misaligned, want)
	for range 2 {
		if err := f.WriteDurable(misaligned, BlockBytes); err != nil {
			t.Fatal(err)
		}
	}
	t.Logf("written by %s", f.Method())
	got := make([]byte, BlockBytes)
	if _, err := f.ReadAt(got, BlockBytes); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("read back: %v", err)
	}
}
