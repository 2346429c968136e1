package limit

const (
	// MinMemoryBytes is the lowest memory limit of a node.
	MinMemoryBytes = 128 << 20
	// DefaultMemoryBytes is the memory limit of a node or server that is created without a limit.
	// The quipu command derives its default from the machine instead.
	DefaultMemoryBytes = 2 << 30
)

// Memory is the division of a node's memory limit. All fields are in bytes. The parts add up to less
// than the limit, which leaves space for checkpoints, log entries in flight and garbage.
type Memory struct {
	// Connections holds client connections and their small requests. LargeRequests holds the other
	// requests and responses. Package budget enforces both.
	Connections, LargeRequests int64
	// NameCache holds frequently used counters. It also determines the size of a checkpoint.
	NameCache int64
	// BlockCache holds blocks of the state's files, and IDFilters holds filters over stored request IDs.
	BlockCache, IDFilters int64
	// LogCache holds recent log entries for followers.
	LogCache int64
	// ApplyQueue limits the committed log entries that wait to be applied.
	ApplyQueue int64
	// ScriptCache holds compiled scripts.
	ScriptCache int64
	// CommitQueue limits the encoded operations that wait for a commit.
	CommitQueue int64
	// PeerQueue limits the messages that wait to be sent to one peer.
	PeerQueue int64
	// Overlay holds the values that a table store has committed but not yet flushed.
	Overlay int64

	total int64
}

// DivideMemory divides a memory limit of total bytes.
func DivideMemory(total int64) Memory {
	return Memory{
		total:         total,
		Connections:   total / 8,
		LargeRequests: total / 4,
		NameCache:     total / 4,
		BlockCache:    total / 32,
		IDFilters:     total / 64,
		LogCache:      min(total/64, 16<<20),
		ApplyQueue:    min(max(total/16, 4*EntryBytes), 128<<20),
		ScriptCache:   min(total/32, 32<<20),
		CommitQueue:   min(max(total/32, 2*EntryBytes), QueueBytes),
		PeerQueue:     min(max(total/32, 4*EntryBytes), 64<<20),
	}
}

// ForTableStore returns the division for a node of a table store. Its block cache is larger,
// because that holds the Bloom filters, and each miss is a request to the database.
func (m Memory) ForTableStore() Memory {
	m.NameCache = m.total / 8
	m.BlockCache = m.total / 16 * 3
	m.Overlay = m.total / 32 * 3
	m.IDFilters, m.LogCache, m.ApplyQueue = 0, 0, 0
	return m
}

// GoRuntime returns the soft memory limit of the Go runtime. It excludes the block cache and half of the name cache,
// because the block cache and short names can be stored outside the Go heap.
func (m Memory) GoRuntime() int64 { return m.total - m.BlockCache - m.NameCache/2 }
