package peer

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"math"
	"runtime"
	"testing"
)

func readerOf(data []byte) *frameReader {
	return &frameReader{bufio.NewReaderSize(bytes.NewReader(data), readBufferBytes)}
}

func encodeFrames(messages ...message) []byte {
	var b []byte
	for _, m := range messages {
		b = append(appendHeader(b, m.kind, len(m.payload)), m.payload...)
	}
	return b
}

// TestLengthFieldDoesNotAllocate checks that a large length field alone causes no large allocation.
func TestLengthFieldDoesNotAllocate(t *testing.T) {
	for _, size := range []uint32{MaxMessageBytes, MaxMessageBytes + 1, math.MaxUint32} {
		data := encodeFrames(message{1, make([]byte, 100)})
		binary.LittleEndian.PutUint32(data, size) // overwrite the length field
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, _, err := readerOf(data).next(MaxMessageBytes)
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
	f.Add(encodeFrames(message{1, []byte("one")}, message{2, nil}))
	f.Add([]byte("\x00\x00\x00\x01"))
	f.Fuzz(func(t *testing.T, data []byte) {
		r := readerOf(data)
		var read []message
		for {
			kind, payload, err := r.next(1 << 20)
			if err != nil {
				break
			}
			read = append(read, message{kind, payload})
		}
		if encoded := encodeFrames(read...); !bytes.HasPrefix(data, encoded) {
			t.Fatalf("re-encoding %d frames: got %x, want a prefix of %x", len(read), encoded, data)
		}
	})
}
