package client

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
)

// NewID returns a new request ID, which is a UUIDv7 (RFC 9562). Save it to retry a write across several calls, for example
// after the application restarts. Servers reject it once it is older than their retention period, by default 24 hours.
func (c *Client) NewID() string {
	var b [16]byte
	binary.BigEndian.PutUint64(b[:], uint64(c.now().UnixMilli())<<16)
	rand.Read(b[6:])        // never fails (crypto/rand)
	b[6] = b[6]&0x0f | 0x70 // the version
	b[8] = b[8]&0x3f | 0x80 // the variant
	s := hex.EncodeToString(b[:])
	return s[:8] + "-" + s[8:12] + "-" + s[12:16] + "-" + s[16:20] + "-" + s[20:]
}

func (c *Client) idOrNew(id string) string {
	if id == "" {
		return c.NewID()
	}
	return id
}

// Option changes a write such as [Client.Add].
type Option func(*Op)

// WithID gives a write the caller's request ID. See Op.ID.
func WithID(id string) Option {
	return func(op *Op) { op.ID = id }
}
