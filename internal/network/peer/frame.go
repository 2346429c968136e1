package peer

import (
	"bufio"
	"crypto/aes"
	"crypto/cipher"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
)

// A frame carries one message:
//
//	0        4      5     21
//	┌────────┬──────┬─────┬─────────┐
//	│ length │ kind │ tag │ payload │
//	└────────┴──────┴─────┴─────────┘
//
// length is the payload size, little endian. The integrity tag covers the payload, the kind and the
// frame's sequence number on its connection.
const (
	headerBytes = 4 + 1 + tagBytes
	tagBytes    = 16

	// MaxMessageBytes is the maximum size of a message or a call's response.
	MaxMessageBytes = 16 << 20
	// MaxRequestBytes is the maximum size of a call's request.
	MaxRequestBytes = 1 << 20
	// MaxHelloBytes is the maximum size of a hello.
	MaxHelloBytes = 64 << 10
)

var (
	errCorrupt  = errors.New("frame failed its integrity check")
	errTooLarge = errors.New("frame is too large")
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// tagger computes the frame tags for one direction of a connection. With a token, a tag is an AES-GMAC
// under a key derived from the token, which exposes modified, injected and dropped frames. Without a
// token (on loopback or inside TLS), a tag is a zero-padded CRC-32C.
type tagger struct {
	mac   cipher.AEAD // nil selects CRC-32C
	nonce [12]byte    // sequence number and kind
	seq   uint64
	out   [tagBytes]byte
}

func newTagger(key []byte) tagger {
	if key == nil {
		return tagger{}
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		panic(err) // unreachable: keys are always 32 bytes
	}
	mac, err := cipher.NewGCM(block)
	if err != nil {
		panic(err) // unreachable: GCM supports the AES block size
	}
	return tagger{mac: mac}
}

// next returns the tag of the connection's next frame. The slice is valid until the next call.
func (s *tagger) next(kind uint8, payload []byte) []byte {
	s.seq++
	binary.LittleEndian.PutUint64(s.nonce[:], s.seq)
	s.nonce[8] = kind
	if s.mac != nil {
		return s.mac.Seal(s.out[:0], s.nonce[:], nil, payload)
	}
	sum := crc32.Update(crc32.Checksum(s.nonce[:], castagnoli), castagnoli, payload)
	binary.LittleEndian.PutUint32(s.out[:], sum)
	return s.out[:]
}

func (s *tagger) appendHeader(b []byte, kind uint8, payload []byte) []byte {
	b = binary.LittleEndian.AppendUint32(b, uint32(len(payload)))
	b = append(b, kind)
	return append(b, s.next(kind, payload)...)
}

// frameReader reads and verifies frames. It is buffered, so one system call can read many frames.
type frameReader struct {
	r      *bufio.Reader
	tagger tagger
}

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
	tag := [tagBytes]byte(header[5:])
	if uint64(size) > uint64(limit) {
		return 0, nil, fmt.Errorf("%w: %d bytes, the limit is %d", errTooLarge, size, limit)
	}
	f.r.Discard(headerBytes)
	if payload, err = readPayload(f.r, int(size)); err != nil {
		return 0, nil, err
	}
	if subtle.ConstantTimeCompare(f.tagger.next(kind, payload), tag[:]) == 0 {
		return 0, nil, errCorrupt
	}
	return kind, payload, nil
}

// hasBufferedFrame reports whether a complete frame is buffered.
func (f *frameReader) hasBufferedFrame() bool {
	have := f.r.Buffered()
	if have < headerBytes {
		return false
	}
	header, _ := f.r.Peek(headerBytes) // already buffered, so it cannot fail
	return uint64(have-headerBytes) >= uint64(binary.LittleEndian.Uint32(header))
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
