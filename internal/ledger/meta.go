package ledger

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quipudb/quipu/internal/store"
)

// meta is the ledger's metadata. It is small, so every checkpoint writes it in full. Only the
// incarnations' cached results are stored separately.
type meta struct {
	index, term uint64 // position of the last applied entry
	time        int64  // log time
	opNumber    uint64 // number of the last operation
	checksum    uint64
	settings    Settings
	horizon     int64 // timed request IDs at or before this time have expired

	// Untimed request IDs are recorded in the current ID generation, and expire when it has advanced
	// twice. A generation lasts at least one retention period.
	idGeneration      uint64
	idGenerationStart int64
	hasIDGeneration   bool // false until the first entry

	// The most recently assigned identifiers.
	lastTenantID, lastKeyspace, lastSetID uint64

	// The last dropAll was operation flushNumber. It dropped all keyspaces below flushKeyspace.
	flushKeyspace, flushNumber uint64

	userNames    int64  // number of names in all non-reserved tenants
	version      uint64 // state machine version; see MaxVersion
	incarnations map[[16]byte]*incarnation
	membership
}

// incarnation is one run of a node. Its sequence numbers let the ledger detect duplicate batches.
type incarnation struct {
	id           [16]byte
	node         string
	index        uint64 // log index of its EntryBegin
	lastSequence uint64 // sequence number of the last applied batch
	ended        bool
	endedAt      int64
	resultCache  [store.MaxCachedResults]cachedResults // indexed by sequence number modulo the length
}

// metaVersion is the version of the on-disk state format.
const metaVersion = 2

func (m *meta) encode(dst []byte) []byte {
	u := func(v uint64) { dst = binary.AppendUvarint(dst, v) }
	i := func(v int64) { dst = binary.AppendVarint(dst, v) }
	dst = append(dst, metaVersion)
	u(m.index)
	u(m.term)
	i(m.time)
	u(m.opNumber)
	u(m.checksum)
	i(m.settings.RetentionMs)
	i(m.settings.MaxClockSkewMs)
	i(m.horizon)
	u(m.idGeneration)
	i(m.idGenerationStart)
	if m.hasIDGeneration {
		u(1)
	} else {
		u(0)
	}
	u(m.lastTenantID)
	u(m.lastKeyspace)
	u(m.lastSetID)
	u(m.flushKeyspace)
	u(m.flushNumber)
	i(m.userNames)
	u(m.version)
	u(uint64(len(m.incarnations)))
	ids := slices.SortedFunc(maps.Keys(m.incarnations), func(a, b [16]byte) int { return slices.Compare(a[:], b[:]) })
	for _, id := range ids {
		inc := m.incarnations[id]
		dst = append(dst, id[:]...)
		dst = appendText(dst, inc.node)
		u(inc.index)
		u(inc.lastSequence)
		if inc.ended {
			u(1)
		} else {
			u(0)
		}
		i(inc.endedAt)
	}
	return m.membership.encode(dst)
}

func (m *meta) decode(data []byte) error {
	d := decoder{data: data}
	if v := d.byte(); v != metaVersion && d.err == nil {
		return fmt.Errorf("unsupported state format %d (supported: %d)", v, metaVersion)
	}
	m.index, m.term, m.time, m.opNumber, m.checksum = d.uvarint(), d.uvarint(), d.varint(), d.uvarint(), d.uvarint()
	m.settings = Settings{RetentionMs: d.varint(), MaxClockSkewMs: d.varint()}
	m.horizon, m.idGeneration, m.idGenerationStart = d.varint(), d.uvarint(), d.varint()
	m.hasIDGeneration = d.uvarint() != 0
	m.lastTenantID, m.lastKeyspace, m.lastSetID = d.uvarint(), d.uvarint(), d.uvarint()
	m.flushKeyspace, m.flushNumber, m.userNames = d.uvarint(), d.uvarint(), d.varint()
	if m.version = d.uvarint(); m.version > MaxVersion {
		return errVersion
	}
	m.incarnations = make(map[[16]byte]*incarnation)
	for range d.length() {
		var id [16]byte
		copy(id[:], d.take(16))
		inc := &incarnation{id: id, node: d.string(), index: d.uvarint(), lastSequence: d.uvarint()}
		inc.ended = d.uvarint() != 0
		inc.endedAt = d.varint()
		if d.err != nil {
			break
		}
		m.incarnations[id] = inc
	}
	m.membership.decode(&d)
	if d.err != nil || len(d.data) > 0 {
		return errors.New("malformed ledger metadata")
	}
	return nil
}

// errVersion is returned if the cluster uses a state machine version above MaxVersion.
var errVersion = fmt.Errorf("unsupported ledger version (supported: up to %d): upgrade to a newer release", MaxVersion)

// loadMeta reads the metadata and cached results from Pebble, or sets the defaults for a new ledger.
func (l *Ledger) loadMeta() error {
	l.meta = meta{version: 1, settings: defaultSettings(), horizon: math.MinInt64, incarnations: make(map[[16]byte]*incarnation)}
	data, closer, err := l.db.Get([]byte{prefixMeta})
	if errors.Is(err, pebble.ErrNotFound) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read %s: %w", l.opts.Dir, err)
	}
	defer closer.Close()
	if err := l.meta.decode(data); err != nil {
		return fmt.Errorf("read %s: %w", l.opts.Dir, err)
	}
	if err := l.loadCachedResults(); err != nil {
		return fmt.Errorf("read %s: %w", l.opts.Dir, err)
	}
	return nil
}

// Incarnation describes one run of a node.
type Incarnation struct {
	ID   [16]byte
	Node string
	// Index is the log index of the incarnation's EntryBegin.
	Index        uint64
	LastSequence uint64 // sequence number of the last applied batch
	Ended        bool
}

// Incarnations returns the running and recently ended incarnations, in no particular order.
func (l *Ledger) Incarnations() []Incarnation {
	l.mu.Lock()
	defer l.mu.Unlock()
	var out []Incarnation
	for id, inc := range l.meta.incarnations {
		out = append(out, Incarnation{ID: id, Node: inc.node, Index: inc.index, LastSequence: inc.lastSequence, Ended: inc.ended})
	}
	return out
}
