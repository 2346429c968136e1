package peer

import (
	"bytes"
	"io"
	"testing"
)

var testMessages = []message{{1, []byte("one")}, {2, nil}, {3, []byte("three")}}

// encryptMessages returns the receiving end of a connection, and testMessages encrypted for it. Each
// message is one TLS record.
func encryptMessages(t *testing.T) (receiver *session, records [][]byte) {
	sender, receiver := connectPipe(t, anonymousIdentity(), anonymousIdentity())
	sender.tlsBuffer.startBuffering()
	for _, m := range testMessages {
		if err := sender.write(m.kind, m.payload); err != nil {
			t.Fatal(err)
		}
		records = append(records, bytes.Clone(sender.tlsBuffer.take()))
	}
	return receiver, records
}

// feed replaces the socket under s. Each read returns at most one chunk.
func feed(s *session, chunks ...[]byte) {
	var readers []io.Reader
	for _, chunk := range chunks {
		readers = append(readers, bytes.NewReader(chunk))
	}
	s.tlsBuffer.Conn = &memoryConn{in: io.MultiReader(readers...)}
	s.tlsBuffer.startReadAhead()
}

// TestFrameArrived splits the input at every offset. frameArrived must find a frame in a later TLS
// record, must not read from the socket, and must leave the connection usable.
func TestFrameArrived(t *testing.T) {
	for split := 0; ; split++ {
		s, records := encryptMessages(t)
		rest := bytes.Join(records[1:], nil)
		if split > len(rest) {
			return
		}
		feed(s, append(records[0], rest[:split]...), rest[split:])
		for i, want := range testMessages {
			kind, payload, err := s.in.next(100)
			if err != nil || kind != want.kind || !bytes.Equal(payload, want.payload) {
				t.Fatalf("split at %d: got kind %d, %q, %v, want %v", split, kind, payload, err, want)
			}
			if got := s.frameArrived(); i == 0 && got != (split >= len(records[1])) || i == len(testMessages)-1 && got {
				t.Errorf("split at %d: frameArrived after message %d: got %v, want %v", split, i, got, !got)
			}
		}
	}
}

// TestTampering checks that the receiver returns no frame from the first changed record onward.
func TestTampering(t *testing.T) {
	for name, tamper := range map[string]func(r [][]byte) [][]byte{
		"flipped bit": func(r [][]byte) [][]byte { r[1][len(r[1])/2] ^= 1; return r },
		"dropped":     func(r [][]byte) [][]byte { return [][]byte{r[0], r[2]} },
		"duplicated":  func(r [][]byte) [][]byte { return [][]byte{r[0], r[0], r[1]} },
	} {
		s, records := encryptMessages(t)
		if bytes.Contains(records[0], testMessages[0].payload) && bytes.Contains(records[2], testMessages[2].payload) {
			t.Fatal("the messages are not encrypted")
		}
		feed(s, bytes.Join(tamper(records), nil))
		if _, _, err := s.in.next(100); err != nil {
			t.Fatalf("%s: first frame: %v", name, err)
		}
		if s.frameArrived() {
			t.Errorf("%s: frameArrived: got true, want false", name)
		}
		if _, _, err := s.in.next(100); !isCorrupt(err) {
			t.Errorf("%s: second frame: got %v, want a corruption error", name, err)
		}
	}
}
