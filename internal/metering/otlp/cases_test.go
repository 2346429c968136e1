package otlp

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"
)

// senderCase is a file in testdata. In its requests, the time "T-90" is 90 seconds before the present.
type senderCase struct {
	Requests []json.RawMessage
	// Expect holds the true value of each series, or a list of acceptable values, in which null means absent.
	Expect map[string]any
}

var relativeTime = regexp.MustCompile(`"T-[0-9.]+"`)

func (f *fixture) replay(path string) senderCase {
	f.t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		f.t.Fatal(err)
	}
	text = relativeTime.ReplaceAllFunc(text, func(match []byte) []byte {
		offset, _ := time.ParseDuration(string(match[2:len(match)-1]) + "s")
		return fmt.Appendf(nil, `"%d"`, epoch.Add(offset).UnixNano())
	})
	var c senderCase
	if err := json.Unmarshal(text, &c); err != nil {
		f.t.Fatal(err)
	}
	for _, body := range c.Requests {
		req, err := JSON.Decode(body, reserveAny)
		if err == nil {
			_, err = f.receiver.Export(context.Background(), f.tenant, req)
		}
		if err != nil {
			f.t.Fatal(err)
		}
	}
	return c
}

// TestSenderCases replays requests as real senders produce them, and then retries them all.
func TestSenderCases(t *testing.T) {
	paths, _ := filepath.Glob("testdata/*.json")
	if len(paths) == 0 {
		t.Fatal("there are no cases")
	}
	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			f := newFixture(t, defaults)
			for range 2 {
				for name, want := range f.replay(path).Expect {
					var got any
					if value, ok := f.list("")[name]; ok {
						got = float64(value.Floor()) + float64(value.Fraction())/1e18
					}
					if list, _ := want.([]any); !slices.Contains(list, got) && (list != nil || got != want) {
						t.Fatalf("%s is %v, want %v", name, got, want)
					}
				}
				f.checkBuckets()
			}
		})
	}
}
