package peer

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// A frame carries one message:
//
//	0        4      5
//	┌────────┬──────┬─────────┐
//	│ length │ kind │ payload │
//	└────────┴──────┴─────────┘
//
// length is the payload size, little endian. A frame needs no checksum, because TLS detects modified,
// injected and dropped data.
const (
	headerBytes = 4 + 1

	// MaxMessageBytes is the maximum size of a message or a call's response.
	MaxMessageBytes = 16 << 20
	// MaxRequestBytes is the maximum size of a call's request.
	MaxRequestBytes = 1 << 20
	// MaxHelloBytes is the maximum size of a hello.
	MaxHelloBytes = 64 << 10
)

var errTooLarge = errors.New("frame is too large")

func appendHeader(b []byte, kind uint8, payloadBytes int) []byte {
	return append(binary.LittleEndian.AppendUint32(b, uint32(payloadBytes)), kind)
}

// frameReader reads frames.
type frameReader struct{ r *bufio.Reader }

const readBufferBytes = 64 << 10

// next returns the next frame, or errTooLarge if its payload exceeds limit. The caller owns payload.
func (f *frameReader) next(limit int) (kind uint8, payload []byte, err error) {
	header, err := f.r.Peek(headerBytes)
	if err != nil {
		if errors.Is(err, io.EOF) && len(header) > 0 {
			err = io.ErrUnexpectedEOF
		}
		return 0, nil, err
	}
	size := binary.LittleEndian.Uint32(header)
	kind = header[4]
	if uint64(size) > uint64(limit) {
		return 0, nil, fmt.Errorf("%w: %d bytes, the limit is %d", errTooLarge, size, limit)
	}
	_, _ = f.r.Discard(headerBytes) // these bytes are buffered
	if payload, err = readPayload(f.r, int(size)); err != nil {
		return 0, nil, err
	}
	return kind, payload, nil
}

// peekFrame reads the next frame into the buffer without consuming it. It returns false if a read fails
// or the frame exceeds the buffer.
func (f *frameReader) peekFrame() bool {
	header, err := f.r.Peek(headerBytes)
	if err != nil {
		return false
	}
	size := binary.LittleEndian.Uint32(header)
	if size > readBufferBytes-headerBytes {
		return false
	}
	_, err = f.r.Peek(headerBytes + int(size))
	return err == nil
}

// readPayload reads size bytes. It does not trust size for allocation: the buffer starts at up to 64
// KiB and grows to at most four times the bytes received.
func readPayload(r io.Reader, size int) ([]byte, error) {
	const initialBytes = 64 << 10
	payload := make([]byte, min(size, initialBytes))
	have := 0
	for {
		n, err := io.ReadFull(r, payload[have:])
		if err != nil {
			if err == io.EOF {
				err = io.ErrUnexpectedEOF
			}
			return nil, err
		}
		have += n
		if have == size {
			return payload, nil
		}
		larger := make([]byte, min(size, 4*have))
		copy(larger, payload)
		payload = larger
	}
}
