package client

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"uuid"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// NewID returns a new request ID, which is a UUIDv7 (RFC 9562). Save it to retry a write across
// several calls, for example after the application restarts. Servers reject it once it is older
// than their retention period, by default 24 hours.
func (c *Client) NewID() string {
	// The timestamp must follow the servers' clock, which uuid.NewV7 does not know.
	u := uuid.NewV4()
	random := binary.BigEndian.Uint64(u[:]) & 0xfff
	binary.BigEndian.PutUint64(u[:], uint64(c.now().UnixMilli())<<16|7<<12|random)
	return u.String()
}

// deriveID returns the ID of a call's further write i. It has the form of the call's ID, and the
// timestamp of a UUIDv7, so that servers remember both equally long. The libraries of all languages
// must derive the same IDs.
func deriveID(id string, i int) string {
	u, err := uuid.Parse(id)
	text := u.String()
	// Servers take any other form that uuid.Parse accepts for an opaque key.
	if version, variant := u[6]>>4, u[8]>>6; err != nil || len(id) != len(text) || version != 7 || variant != 0b10 {
		digest := sha256.Sum256([]byte(id))
		return fmt.Sprintf("%x/%d", digest[:16], i)
	}
	digest := sha256.Sum256(fmt.Appendf(nil, "%s/%d", text, i))
	s := hex.EncodeToString(digest[:])
	return text[:15] + s[:3] + "-8" + s[3:6] + "-" + s[6:18]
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
