package client

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// NewID returns a new request ID, which is a UUIDv7 (RFC 9562). Save it to retry a write across
// several calls, for example after the application restarts. Servers reject it once it is older
// than their retention period, by default 24 hours.
func (c *Client) NewID() string {
	var b [16]byte
	binary.BigEndian.PutUint64(b[:], uint64(c.now().UnixMilli())<<16)
	rand.Read(b[6:])        // never fails (crypto/rand)
	b[6] = b[6]&0x0f | 0x70 // the version
	b[8] = b[8]&0x3f | 0x80 // the variant
	s := hex.EncodeToString(b[:])
	return s[:8] + "-" + s[8:12] + "-" + s[12:16] + "-" + s[16:20] + "-" + s[20:]
}

// Option changes a write such as [Client.Add]. An [Op] or an event has its own fields instead.
type Option func(*writeOptions)

type writeOptions struct{ id *string }

// WithID gives a write the caller's ID instead of a generated one. See Op.ID. An empty ID makes the
// write fail with [quipu.ErrInvalid], because repeating that write would count twice.
func WithID(id string) Option {
	return func(o *writeOptions) { o.id = &id }
}

// callerID returns the ID that options supply, or "".
func callerID(options []Option) (string, error) {
	var o writeOptions
	for _, option := range options {
		option(&o)
	}
	if o.id == nil {
		return "", nil
	}
	if *o.id == "" {
		return "", quipu.Invalid("id", "is empty")
	}
	return *o.id, nil
}

// writeID returns the ID that options supply, or a new one.
func (c *Client) writeID(options []Option) (string, error) {
	id, err := callerID(options)
	if err != nil {
		return "", err
	}
	return c.idOrNew(id), nil
}

func (c *Client) idOrNew(id string) string {
	if id == "" {
		return c.NewID()
	}
	return id
}
