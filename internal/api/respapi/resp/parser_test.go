package resp

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/limit"
)

// TestIncrementalParsing checks that the parser resumes a partial command instead of starting over.
func TestIncrementalParsing(t *testing.T) {
	const args = 100_000
	send := []byte(fmt.Sprintf("*%d\r\n", args) + strings.Repeat("$1\r\nx\r\n", args))
	var p Parser
	for end := 0; end < len(send); end += 1000 {
		if _, _, err := p.Parse(send[:end], nil, true); !errors.Is(err, ErrIncomplete) {
			t.Fatalf("after %d bytes: got %v, want ErrIncomplete", end, err)
		}
		if end > 0 && (p.pos < end-10 || p.pos > end || len(p.args)+p.remaining != args) {
			t.Fatalf("after %d bytes: got offset %d and %d+%d arguments, want an offset near the end and %d arguments",
				end, p.pos, len(p.args), p.remaining, args)
		}
	}
	got, n, err := p.Parse(send, nil, true)
	if err != nil || n != len(send) || len(got) != args {
		t.Fatalf("got %d arguments, %d bytes, error %v; want %d, %d, nil", len(got), n, err, args, len(send))
	}
}

// TestLongInlineCommandAfterLargeCommand checks that the inline limit also applies to a line that arrives
// in one read, as it can after the read buffer has grown.
func TestLongInlineCommandAfterLargeCommand(t *testing.T) {
	if _, _, err := new(Parser).Parse([]byte(strings.Repeat("a ", limit.InlineBytes)+"\n"), nil, true); err == nil {
		t.Error("got no error, want a protocol error")
	}
}

// FuzzParse checks that the parser never panics, and that its result depends neither on how the
// input is split nor on the bytes after the command.
func FuzzParse(f *testing.F) {
	f.Add([]byte("*2\r\n$3\r\nGET\r\n$1\r\na\r\n"))
	f.Add([]byte("SET \"a\\x41\" 'b'\r\n"))
	f.Add([]byte("*1000000\r\n$99999999\r\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		args, n, err := new(Parser).Parse(data, nil, true)
		// Feed the same input one byte at a time.
		var p Parser
		for end := range len(data) + 1 {
			got, m, perr := p.Parse(data[:end:end], nil, true)
			if errors.Is(perr, ErrIncomplete) && end < len(data) {
				continue
			}
			if m != n && perr == nil || err == nil && (perr != nil || !slices.EqualFunc(got, args, bytes.Equal)) {
				t.Fatalf("incremental parse of %d bytes: got %q, %d, %v; want %q, %d, %v", end, got, m, perr, args, n, err)
			}
			break
		}
		if err != nil {
			return
		}
		if n <= 0 || n > len(data) {
			t.Fatalf("consumed %d bytes, want 1 to %d", n, len(data))
		}
		got, m, err := new(Parser).Parse(append(data[:n:n], "more"...), nil, true)
		if err != nil || m != n || len(got) != len(args) {
			t.Fatalf("with trailing data: got %d arguments, %d bytes, error %v; want %d, %d, nil",
				len(got), m, err, len(args), n)
		}
	})
}
