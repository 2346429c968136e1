package peer

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"errors"
	"io"
	"math"
	"net"
	"runtime"
	"testing"
	"time"
)

func readerOf(data []byte, key []byte) *frameReader {
	return &frameReader{r: bufio.NewReaderSize(bytes.NewReader(data), readBufferBytes), seal: newSealer(key)}
}

func frames(key []byte, messages ...message) []byte {
	seal := newSealer(key)
	var b []byte
	for _, m := range messages {
		b = append(seal.appendHeader(b, m.kind, m.payload), m.payload...)
	}
	return b
}

// TestDamagedFrames changes each bit of some frames, and leaves out, doubles and
// swaps whole ones: what is read is what was sent, up to the damage.
func TestDamagedFrames(t *testing.T) {
	sent := []message{{1, []byte("one")}, {2, nil}, {3, []byte("three")}, {3, []byte("three")}}
	for name, key := range map[string][]byte{"checksum": nil, "key": make([]byte, sha256.Size)} {
		t.Run(name, func(t *testing.T) {
			data := frames(key, sent...)
			check := func(what string, data []byte, whole int) {
				t.Helper()
				r := readerOf(data, key)
				for i := 0; ; i++ {
					kind, payload, err := r.next(1000)
					if err != nil {
						if i != whole {
							t.Errorf("%s: %d frames were read, want %d", what, i, whole)
						}
						return
					}
					if i >= len(sent) || kind != sent[i].kind || !bytes.Equal(payload, sent[i].payload) {
						t.Errorf("%s: frame %d was read as %d %q", what, i, kind, payload)
						return
					}
				}
			}
			check("unchanged", data, len(sent))
			var ends []int
			for i := range sent {
				ends = append(ends, len(frames(key, sent[:i+1]...)))
			}
			for bit := range 8 * len(data) {
				whole := 0
				for ends[whole] <= bit/8 {
					whole++
				}
				changed := bytes.Clone(data)
				changed[bit/8] ^= 1 << (bit % 8)
				check("a changed bit", changed, whole)
			}
			check("the second left out", append(bytes.Clone(data[:ends[0]]), data[ends[1]:]...), 1)
			check("the first doubled", append(bytes.Clone(data[:ends[0]]), data...), 1)
			check("equal ones swapped", append(bytes.Clone(data[:ends[1]]), data[ends[2]:]...), 2)
			check("cut short", data[:len(data)-1], len(sent)-1)
		})
	}
}

// TestMore: a frame is told to follow only if all of it is there.
func TestMore(t *testing.T) {
	data := frames(nil, message{1, []byte("one")}, message{2, []byte("three")})
	for end := headerBytes + 3; end <= len(data); end++ {
		r := readerOf(data[:end], nil)
		if _, _, err := r.next(1000); err != nil {
			t.Fatal(err)
		}
		if got := r.more(); got != (end == len(data)) {
			t.Errorf("with %d of %d bytes: %v", end, len(data), got)
		}
	}
}

// TestNoMemoryForPromises: a length alone takes little memory.
func TestNoMemoryForPromises(t *testing.T) {
	for _, size := range []uint32{MaxMessageBytes, MaxMessageBytes + 1, math.MaxUint32} {
		data := frames(nil, message{1, make([]byte, 100)})
		data[0], data[1], data[2], data[3] = byte(size), byte(size>>8), byte(size>>16), byte(size>>24)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, _, err := readerOf(data, nil).next(MaxMessageBytes)
		runtime.ReadMemStats(&after)
		if taken := after.TotalAlloc - before.TotalAlloc; taken > 4*readBufferBytes {
			t.Errorf("%d bytes promised: %d taken", size, taken)
		}
		if want := size > MaxMessageBytes; errors.Is(err, errTooLarge) != want {
			t.Errorf("%d bytes promised: %v", size, err)
		}
	}
}

func FuzzFrames(f *testing.F) {
	f.Add(frames(nil, message{1, []byte("one")}, message{2, nil}))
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
		if again := frames(nil, read...); !bytes.HasPrefix(data, again) {
			t.Fatalf("read %d frames, which are written otherwise", len(read))
		}
	})
}

// FuzzHandshake: nobody gets in who has not the token.
func FuzzHandshake(f *testing.F) {
	f.Add(append(newOpening(), make([]byte, 2*sha256.Size)...))
	f.Add([]byte("GET / HTTP/1.1\r\n\r\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		if _, err := listenerHandshake(script{bytes.NewReader(data)}, "a token of 16 bytes or more"); err == nil {
			t.Fatal("a stranger was let in")
		}
		if _, err := dialerHandshake(script{bytes.NewReader(data)}, "a token of 16 bytes or more"); err == nil {
			t.Fatal("a stranger was believed")
		}
	})
}

// TestNothingToLearn: what was heard of a handshake is of no use in another, nor
// is what a node says when it is sent back to it.
func TestNothingToLearn(t *testing.T) {
	const token = "a token of 16 bytes or more"
	for range 500 { // a proof begins with any byte, also with the one for "accepted"
		var mirror bytes.Buffer
		if _, err := dialerHandshake(both{&mirror, &mirror, script{}}, token); err == nil {
			t.Fatal("a node believed its own words")
		}
	}
	dialer, listener := net.Pipe()
	defer dialer.Close()
	defer listener.Close()
	var heard bytes.Buffer
	go dialerHandshake(dialer, token)
	if _, err := listenerHandshake(both{io.TeeReader(listener, &heard), listener, script{}}, token); err != nil {
		t.Fatal(err)
	}
	if _, err := listenerHandshake(script{&heard}, token); err != errToken {
		t.Errorf("a repeated handshake: %v", err)
	}
}

// both is a connection made of two halves.
type both struct {
	in  io.Reader
	out io.Writer
	script
}

func (b both) Read(p []byte) (int, error)  { return b.in.Read(p) }
func (b both) Write(p []byte) (int, error) { return b.out.Write(p) }

// script is a connection whose other side says the same, whatever it hears.
type script struct{ io.Reader }

func (script) Write(p []byte) (int, error)      { return len(p), nil }
func (script) Close() error                     { return nil }
func (script) LocalAddr() net.Addr              { return nil }
func (script) RemoteAddr() net.Addr             { return nil }
func (script) SetDeadline(time.Time) error      { return nil }
func (script) SetReadDeadline(time.Time) error  { return nil }
func (script) SetWriteDeadline(time.Time) error { return nil }
