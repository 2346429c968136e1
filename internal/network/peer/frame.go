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
//	0       4      5      21
//	┌───────┬──────┬──────┬─────────┐
//	│ bytes │ kind │ seal │ payload │
//	└───────┴──────┴──────┴─────────┘
//
// bytes, little endian, counts the payload. The seal covers the payload, the
// kind and the frame's number on its connection.
const (
	headerBytes = 4 + 1 + sealBytes
	sealBytes   = 16

	// MaxMessageBytes bounds a message and the answer to a request.
	MaxMessageBytes = 16 << 20
	// MaxRequestBytes bounds a request.
	MaxRequestBytes = 1 << 20
	// MaxHelloBytes bounds a hello.
	MaxHelloBytes = 64 << 10
)

var (
	errDamaged  = errors.New("a frame is not what was sent")
	errTooLarge = errors.New("a frame is larger than allowed")
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// sealer makes the seals of one direction of a connection. Where there is a
// token they are AES-GMACs under a key that only its holders can know, so that
// nobody can change, add or leave out a frame; else, on the loopback interface
// or within TLS, they are CRCs, padded with zeros.
type sealer struct {
	mac   cipher.AEAD // nil: CRC
	nonce [12]byte    // frame's number, kind
	count uint64
	out   [sealBytes]byte
}

func newSealer(key []byte) sealer {
	if key == nil {
		return sealer{}
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		panic(err) // the key has a fixed, right length
	}
	mac, err := cipher.NewGCM(block)
	if err != nil {
		panic(err) // AES has the block size GCM wants
	}
	return sealer{mac: mac}
}

// next returns the seal of the connection's next frame; it is valid until the
// next call.
func (s *sealer) next(kind uint8, payload []byte) []byte {
	s.count++
	binary.LittleEndian.PutUint64(s.nonce[:], s.count)
	s.nonce[8] = kind
	if s.mac != nil {
		return s.mac.Seal(s.out[:0], s.nonce[:], nil, payload)
	}
	sum := crc32.Update(crc32.Checksum(s.nonce[:], castagnoli), castagnoli, payload)
	binary.LittleEndian.PutUint32(s.out[:], sum)
	return s.out[:]
}

func (s *sealer) appendHeader(b []byte, kind uint8, payload []byte) []byte {
	b = binary.LittleEndian.AppendUint32(b, uint32(len(payload)))
	b = append(b, kind)
	return append(b, s.next(kind, payload)...)
}

// frameReader reads frames; what has arrived is read by one system call.
type frameReader struct {
	r    *bufio.Reader
	seal sealer
}

const readBufferBytes = 64 << 10

// next returns the next frame, whose payload may have up to limit bytes and
// belongs to the caller.
func (f *frameReader) next(limit int) (kind uint8, payload []byte, err error) {
	header, err := f.r.Peek(headerBytes)
	if err != nil {
		if err == io.EOF && len(header) > 0 {
			err = io.ErrUnexpectedEOF
		}
		return 0, nil, err
	}
	size := binary.LittleEndian.Uint32(header)
	kind = header[4]
	sum := [sealBytes]byte(header[5:])
	if uint64(size) > uint64(limit) {
		return 0, nil, fmt.Errorf("%w: %d bytes, the limit is %d", errTooLarge, size, limit)
	}
	f.r.Discard(headerBytes)
	if payload, err = readPayload(f.r, int(size)); err != nil {
		return 0, nil, err
	}
	if subtle.ConstantTimeCompare(f.seal.next(kind, payload), sum[:]) == 0 {
		return 0, nil, errDamaged
	}
	return kind, payload, nil
}

// more reports whether the next frame has arrived.
func (f *frameReader) more() bool {
	have := f.r.Buffered()
	if have < headerBytes {
		return false
	}
	header, _ := f.r.Peek(headerBytes) // it is there
	return uint64(have-headerBytes) >= uint64(binary.LittleEndian.Uint32(header))
}

// readPayload reads size bytes. It takes memory as they arrive: at most 64 KiB
// or four times what has come.
func readPayload(r io.Reader, size int) ([]byte, error) {
	const first = 64 << 10
	payload := make([]byte, min(size, first))
	for have := 0; ; {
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
