package resp

import (
	"strings"
	"sync/atomic"
	"testing"
)

func TestCopyReply(t *testing.T) {
	crlf := strings.NewReplacer(" ", "\r\n").Replace
	const resp3 = "*8 _ #t #f ,1.5 (12 =6 txt:hi %1 $2   ~1 -E +OK " // the map's key is a line break
	for want, w := range map[string]Writer{
		resp3: {resp3: true}, "*8 $-1 :1 :0 $3 1.5 $2 12 $2 hi *2 $2   *1 -E +OK ": {},
	} {
		w.errors = new(atomic.Uint64)
		valid, want := crlf(resp3), crlf(want)
		if !w.CopyReply(valid) || string(w.buf) != want {
			t.Errorf("got %q, want %q", w.buf, want)
		}
		for n := range len(valid) {
			if w.CopyReply(valid[:n]) {
				t.Errorf("accepted the truncated reply %q", valid[:n])
			}
		}
		if w.CopyReply(valid + valid) {
			t.Error("accepted two replies")
		}
	}
}
