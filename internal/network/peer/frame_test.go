package peer

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"net"
	"runtime"
	"testing"
	"time"
)

func readerOf(data []byte, key []byte) *frameReader {
	return &frameReader{r: bufio.NewReaderSize(bytes.NewReader(data), readBufferBytes), tagger: newTagger(key)}
}

// encodeFrames frames the messages. Each frame's tag is a MAC under key, or a checksum if key is nil.
func encodeFrames(key []byte, messages ...message) []byte {
	tags := newTagger(key)
	var b []byte
	for _, m := range messages {
		b = append(tags.appendHeader(b, m.kind, m.payload), m.payload...)
	}
	return b
}

// TestCorruptFrames checks that the reader returns exactly the frames before the first flipped bit or
// the first dropped, duplicated or truncated frame.
func TestCorruptFrames(t *testing.T) {
	sent := []message{{1, []byte("one")}, {2, nil}, {3, []byte("three")}, {3, []byte("three")}}
	for name, key := range map[string][]byte{"checksum": nil, "mac": make([]byte, sha256.Size)} {
		t.Run(name, func(t *testing.T) {
			data := encodeFrames(key, sent...)
			check := func(description string, data []byte, wantFrames int) {
				t.Helper()
				r := readerOf(data, key)
				for i := 0; ; i++ {
					kind, payload, err := r.next(1000)
					if err != nil {
						if i != wantFrames {
							t.Errorf("%s: got %d frames, want %d", description, i, wantFrames)
						}
						return
					}
					if i >= len(sent) || kind != sent[i].kind || !bytes.Equal(payload, sent[i].payload) {
						t.Errorf("%s: frame %d: got kind %d and payload %q, unexpected at this position", description, i, kind, payload)
						return
					}
				}
			}
			check("unchanged", data, len(sent))
			var ends []int // ends[i] is the offset just after frame i
			for i := range sent {
				ends = append(ends, len(encodeFrames(key, sent[:i+1]...)))
			}
			for bit := range 8 * len(data) {
				wantFrames := 0
				for ends[wantFrames] <= bit/8 {
					wantFrames++
				}
				changed := bytes.Clone(data)
				changed[bit/8] ^= 1 << (bit % 8)
				check("flipped bit", changed, wantFrames)
			}
			check("second frame dropped", append(bytes.Clone(data[:ends[0]]), data[ends[1]:]...), 1)
			check("first frame duplicated", append(bytes.Clone(data[:ends[0]]), data...), 1)
			check("first of two identical frames dropped", append(bytes.Clone(data[:ends[1]]), data[ends[2]:]...), 2)
			check("truncated", data[:len(data)-1], len(sent)-1)
		})
	}
}

// TestHasBufferedFrame checks that hasBufferedFrame returns true only if the next frame is completely buffered.
func TestHasBufferedFrame(t *testing.T) {
	data := encodeFrames(nil, message{1, []byte("one")}, message{2, []byte("three")})
	for end := headerBytes + len("one"); end <= len(data); end++ {
		r := readerOf(data[:end], nil)
		if _, _, err := r.next(1000); err != nil {
			t.Fatal(err)
		}
		if got := r.hasBufferedFrame(); got != (end == len(data)) {
			t.Errorf("hasBufferedFrame with %d of %d bytes: got %v, want %v", end, len(data), got, !got)
		}
	}
}

// TestLengthFieldDoesNotAllocate checks that a large length field alone causes no large allocation.
func TestLengthFieldDoesNotAllocate(t *testing.T) {
	for _, size := range []uint32{MaxMessageBytes, MaxMessageBytes + 1, math.MaxUint32} {
		data := encodeFrames(nil, message{1, make([]byte, 100)})
		binary.LittleEndian.PutUint32(data, size) // overwrite the length field
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, _, err := readerOf(data, nil).next(MaxMessageBytes)
		runtime.ReadMemStats(&after)
		if allocated := after.TotalAlloc - before.TotalAlloc; allocated > 4*readBufferBytes {
			t.Errorf("length %d: allocated %d bytes, want at most %d", size, allocated, 4*readBufferBytes)
		}
		if want := size > MaxMessageBytes; errors.Is(err, errTooLarge) != want {
			t.Errorf("length %d: got %v, want errTooLarge only above %d", size, err, MaxMessageBytes)
		}
	}
}

func FuzzFrames(f *testing.F) {
	f.Add(encodeFrames(nil, message{1, []byte("one")}, message{2, nil}))
	f.Add([]byte("\x00\x00\x00\x01"))
	f.Fuzz(func(t *testing.T, data []byte) {
		r := readerOf(data, nil)
		var read []message
		for {
			kind, payload, err := r.next(1 << 20)
			if err != nil {
				break
			}
			read = append(read, message{kind, payload})
		}
		if encoded := encodeFrames(nil, read...); !bytes.HasPrefix(data, encoded) {
			t.Fatalf("re-encoding %d frames: got %x, want a prefix of %x", len(read), encoded, data)
		}
	})
}

// FuzzHandshake checks that neither side accepts a peer that does not know the token.
func FuzzHandshake(f *testing.F) {
	f.Add(append(newPreamble(), make([]byte, 2*sha256.Size)...))
	f.Add([]byte("GET / HTTP/1.1\r\n\r\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		if _, err := listenerHandshake(scriptedConn{bytes.NewReader(data)}, "a token of 16 bytes or more"); err == nil {
			t.Fatal("listener accepted a dialer without the token")
		}
		if _, err := dialerHandshake(scriptedConn{bytes.NewReader(data)}, "a token of 16 bytes or more"); err == nil {
			t.Fatal("dialer accepted a listener without the token")
		}
	})
}

// TestReflectionAndReplay checks that a handshake fails if a node's own messages are reflected back to
// it, or if a recorded handshake is replayed.
func TestReflectionAndReplay(t *testing.T) {
	const token = "a token of 16 bytes or more"
	// The dialer reads the first byte of its reflected proof as the listener's verdict. Repeat so that
	// this random byte is sometimes proofAccepted.
	for range 500 {
		var mirror bytes.Buffer
		if _, err := dialerHandshake(splitConn{&mirror, &mirror, scriptedConn{}}, token); err == nil {
			t.Fatal("dialer accepted its own reflected handshake")
		}
	}
	dialer, listener := net.Pipe()
	defer dialer.Close()
	defer listener.Close()
	var recording bytes.Buffer
	go dialerHandshake(dialer, token)
	if _, err := listenerHandshake(splitConn{io.TeeReader(listener, &recording), listener, scriptedConn{}}, token); err != nil {
		t.Fatal(err)
	}
	if _, err := listenerHandshake(scriptedConn{&recording}, token); !errors.Is(err, errToken) {
		t.Errorf("replayed handshake: got %v, want %v", err, errToken)
	}
}

// splitConn is a net.Conn with a separate reader and writer.
type splitConn struct {
	in  io.Reader
	out io.Writer
	scriptedConn
}

func (c splitConn) Read(p []byte) (int, error)  { return c.in.Read(p) }
func (c splitConn) Write(p []byte) (int, error) { return c.out.Write(p) }

// scriptedConn is a net.Conn that reads fixed data and discards writes.
type scriptedConn struct{ io.Reader }

func (scriptedConn) Write(p []byte) (int, error)      { return len(p), nil }
func (scriptedConn) Close() error                     { return nil }
func (scriptedConn) LocalAddr() net.Addr              { return nil }
func (scriptedConn) RemoteAddr() net.Addr             { return nil }
func (scriptedConn) SetDeadline(time.Time) error      { return nil }
func (scriptedConn) SetReadDeadline(time.Time) error  { return nil }
func (scriptedConn) SetWriteDeadline(time.Time) error { return nil }
