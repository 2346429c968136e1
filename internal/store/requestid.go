package store

import (
	"encoding/binary"
	"sync"
	"time"
	"uuid"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// MaxKeyBytes is the maximum length of an opaque key. See [RequestID].
const MaxKeyBytes = 128

// RequestID lets the server distinguish a retry from a new operation. It is scoped to a tenant and a
// name: using the same ID on two names performs two independent operations.
//
// There are two forms. A UUIDv7 (RFC 9562) contains a timestamp, so the server can reject it once it
// is older than its [Retention]. An opaque key is any other string of 1 to 128 visible ASCII
// characters. The server remembers it for at least its own retention after its first use, and may
// treat it as new after that.
//
// The zero value means that there is no request ID.
type RequestID struct {
	// Key is the 16 raw bytes of a UUIDv7, or an opaque key.
	Key string
	// Ordinal distinguishes the writes to one name that share the ID of a whole request. The server sets
	// it, and clients must leave it 0.
	Ordinal uint32
	// IsUUIDv7 is true if Key is a UUIDv7.
	IsUUIDv7 bool
}

// Retention is how long a store remembers each form of request ID. That of a UUIDv7 counts from its timestamp, and that
// of an opaque key from its first use.
type Retention struct{ UUIDv7, Opaque time.Duration }

// IsZero reports whether id is empty.
func (id RequestID) IsZero() bool { return id.Key == "" }

// Time returns the timestamp of a UUIDv7 in milliseconds since the Unix epoch, or 0 for an opaque key.
func (id RequestID) Time() int64 {
	if !id.IsUUIDv7 {
		return 0
	}
	var b [8]byte
	copy(b[2:], id.Key[:6]) // the first 48 bits are the timestamp
	return int64(binary.BigEndian.Uint64(b[:]))
}

// String returns the key in the text form that [ParseRequestID] accepts.
func (id RequestID) String() string {
	if !id.IsUUIDv7 {
		return id.Key
	}
	return uuid.UUID([]byte(id.Key)).String()
}

// ParseRequestID parses a UUIDv7 in its 36-character form (in either case) or an opaque key. The
// returned ID has ordinal 0. Any other input yields an [quipu.Error] with code [quipu.CodeInvalid].
func ParseRequestID(key string) (RequestID, error) {
	if raw, ok := parseUUIDv7(key); ok {
		return RequestID{Key: raw, IsUUIDv7: true}, nil
	}
	if key == "" || len(key) > MaxKeyBytes {
		return RequestID{}, quipu.Invalid("id", "has %d bytes: must be 1 to %d", len(key), MaxKeyBytes)
	}
	for i := 0; i < len(key); i++ {
		if key[i] < '!' || key[i] > '~' {
			return RequestID{}, quipu.Invalid("id", "contains a byte that is not visible ASCII")
		}
	}
	return RequestID{Key: key}, nil
}

// parseUUIDv7 returns the raw bytes of a UUIDv7. uuid.Parse also accepts braces, URNs and 32 digits. Those forms are
// stored as opaque keys, so they must stay opaque.
func parseUUIDv7(s string) (string, bool) {
	if len(s) != len("xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx") {
		return "", false
	}
	u, err := uuid.Parse(s)
	if version, variant := u[6]>>4, u[8]>>6; err != nil || version != 7 || variant != 0b10 {
		return "", false
	}
	return string(u[:]), true
}

// IDSource generates UUIDv7 request IDs. The IDs increase monotonically unless the clock is set back
// by more than a minute. An IDSource is safe for concurrent use.
type IDSource struct {
	mu   sync.Mutex
	now  func() time.Time
	last uint64 // milliseconds<<12 | counter
}

// NewIDSource returns an IDSource that uses the given clock, or time.Now if now is nil.
func NewIDSource(now func() time.Time) *IDSource {
	if now == nil {
		now = time.Now
	}
	return &IDSource{now: now}
}

// Next returns a new request ID. Within a millisecond, the 12-bit rand_a field is a counter (RFC 9562,
// section 6.2, method 1). If the counter overflows, the timestamp advances ahead of the clock.
func (s *IDSource) Next() RequestID {
	s.mu.Lock()
	t := uint64(s.now().UnixMilli()) << 12
	// Stay monotonic across small backward steps only. After a large clock correction, monotonic IDs
	// would have future timestamps, which servers reject.
	if t <= s.last && s.last-t <= uint64(time.Minute.Milliseconds())<<12 {
		t = s.last + 1
	}
	s.last = t
	s.mu.Unlock()

	u := uuid.NewV4() // for its variant and its random bits
	const version = 7
	ms, counter := t>>12, t&0xfff
	binary.BigEndian.PutUint64(u[:8], ms<<16|version<<12|counter)
	return RequestID{Key: string(u[:]), IsUUIDv7: true}
}
