package lsm

import (
	"os"
	"reflect"
	"testing"

	"github.com/quipudb/quipu/internal/tablestore/table"
)

// TestStoredRoot decodes a root in which every field is set. Databases hold such roots, so the file
// must not be regenerated to make this test pass.
func TestStoredRoot(t *testing.T) {
	want := &rootContents{
		Files: map[string][]byte{"db/MANIFEST-000001": []byte("manifest")},
		Tables: map[string]Blob{
			"db/000002.sst": {ID: table.BlobID{Shard: 1, Epoch: 2, Token: table.Token{3}, Number: 4}, Size: 5},
		},
		Unused:   []table.BlobID{{Shard: 6, Epoch: 7, Token: table.Token{8}, Number: 9}},
		PurgedAt: 10,
	}
	blob, err := os.ReadFile("testdata/root.bin")
	if err != nil {
		t.Fatal(err)
	}
	got, err := decodeRootContents(blob)
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
}
