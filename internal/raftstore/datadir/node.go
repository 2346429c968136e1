package datadir

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"

	"github.com/quipudb/quipu/internal/store"
)

// Format is the version of NODE. It also changes when the formats of the log or the state do,
// because NODE is read first.
const Format = 3

// ID is a random 16-byte identifier of a cluster, an incarnation or a join request.
type ID [16]byte

// NewID returns a random ID.
func NewID() ID {
	var id ID
	rand.Read(id[:]) // never fails (crypto/rand)
	return id
}

// String returns 32 hexadecimal digits.
func (id ID) String() string { return hex.EncodeToString(id[:]) }

// MarshalText implements encoding.TextMarshaler.
func (id ID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (id *ID) UnmarshalText(text []byte) error {
	if len(text) != 2*len(id) {
		return fmt.Errorf("ID has %d characters, want %d", len(text), 2*len(id))
	}
	_, err := hex.Decode(id[:], text)
	return err
}

// Node is the content of the NODE file.
type Node struct {
	// Cluster is zero if the directory belongs to no cluster. In that case only Name, Peers, JoinKey,
	// Restoring, RepairCluster and RepairedAt may be set.
	Cluster ID     `json:"cluster"`
	RaftID  uint64 `json:"raftId"`
	Name    string `json:"name"`
	// Ready is set once the log and state are initialized.
	Ready bool `json:"ready"`
	// Restoring is set while a restore is in progress. See Options.Restore.
	Restoring bool `json:"restoring,omitempty"`
	// ReplacedCluster is the cluster whose data was restored or recovered into this directory, or zero.
	ReplacedCluster ID `json:"replacedCluster,omitzero"`
	// Leaving is set while Leave or LeaveForRepair moves the log and state aside.
	Leaving bool `json:"leaving,omitempty"`
	// RepairCluster is the cluster that the node must rejoin to finish a repair, or zero.
	RepairCluster ID `json:"repairCluster,omitzero"`
	// RepairedAt is when the latest repair began, in seconds since the Unix epoch.
	RepairedAt int64 `json:"repairedAt,omitempty"`
	// Diverged is set if the state was found to differ from that of the other members.
	Diverged bool `json:"diverged,omitempty"`
	// Incarnation is the last incarnation whose begin entry this node saw applied, and ConfirmedAt is
	// that entry's index. Both are zero if there is none.
	Incarnation ID     `json:"incarnation"`
	ConfirmedAt uint64 `json:"confirmedAt"`
	// Unconfirmed lists the incarnations started since then. Their begin entries may or may not be in
	// the log.
	Unconfirmed []ID `json:"unconfirmed"`
	// Peers holds the last known addresses of the other members.
	Peers []string `json:"peers,omitempty"`
	// NeededForQuorum is set if, in the last known membership, the other members cannot form a quorum
	// without this node.
	NeededForQuorum bool `json:"needed,omitempty"`
	// JoinKey identifies the node's join request, so that the cluster recognizes retries. It is zero
	// once the directory belongs to a cluster.
	JoinKey ID `json:"joinKey,omitzero"`
	// StateDir is the name of the current state directory. Empty means "state".
	StateDir string `json:"stateFolder,omitempty"`
	// LogRestart is the position at which the log must restart because the state was replaced. It is
	// nil if no restart is pending.
	LogRestart *LogPosition `json:"logRestart,omitempty"`
}

// StateName returns the name of the current state directory.
func (n Node) StateName() string { return cmp.Or(n.StateDir, stateDir) }

// LogPosition identifies a log entry.
type LogPosition struct {
	Index uint64 `json:"index"`
	Term  uint64 `json:"term"`
}

// stateDirName returns the name of the state directory with the given number: "state", "state-2",
// "state-3" and so on. An incoming state gets the current number plus one.
func stateDirName(number uint64) string {
	if number <= 1 {
		return stateDir
	}
	return fmt.Sprintf("%s-%d", stateDir, number)
}

// stateNumber is the inverse of stateDirName. It returns 0 if name is not a state directory.
func stateNumber(name string) uint64 {
	if name == stateDir {
		return 1
	}
	n, err := strconv.ParseUint(strings.TrimPrefix(name, stateDir+"-"), 10, 64)
	if err != nil || n < 2 || stateDirName(n) != name {
		return 0
	}
	return n
}

// nodeMagic starts the NODE file, which consists of three human-readable lines:
//
//	quipu-node <format>
//	<JSON of Node, one line>
//	crc32c <8 hexadecimal digits, of the two lines above with their newlines>
const nodeMagic = "quipu-node "

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func encodeNode(n Node) ([]byte, error) {
	body, err := json.Marshal(n)
	if err != nil {
		return nil, err
	}
	text := fmt.Sprintf("%s%d\n%s\n", nodeMagic, Format, body)
	return fmt.Appendf(nil, "%scrc32c %08x\n", text, crc32.Checksum([]byte(text), castagnoli)), nil
}

// maxNodeBytes limits the size of NODE. It is enough for maxUnconfirmed IDs and maxPeers addresses.
const maxNodeBytes = 1 << 18

// errMalformed means that NODE or its copy cannot be decoded or fails its checksum.
var errMalformed = errors.New("malformed file")

func decodeNode(data []byte) (Node, error) {
	text := string(data)
	var format int
	if _, err := fmt.Sscanf(text, nodeMagic+"%d\n", &format); err != nil {
		return Node{}, fmt.Errorf("%w: missing prefix %q", errMalformed, nodeMagic)
	}
	// Verify the checksum first, so that a damaged format number is not taken for another format.
	lastLine := strings.LastIndex(strings.TrimSuffix(text, "\n"), "\n") + 1
	var sum uint32
	_, err := fmt.Sscanf(text[lastLine:], "crc32c %08x\n", &sum)
	if err != nil || sum != crc32.Checksum(data[:lastLine], castagnoli) {
		return Node{}, fmt.Errorf("%w: checksum mismatch", errMalformed)
	}
	if err := store.CheckFormat("NODE", format, Format); err != nil {
		return Node{}, err
	}
	lines := strings.SplitN(text[:lastLine], "\n", 3)
	var n Node
	if err := json.Unmarshal([]byte(lines[1]), &n); err != nil {
		return Node{}, fmt.Errorf("%w: %w", errMalformed, err)
	}
	if n.StateDir != "" && stateNumber(n.StateDir) == 0 {
		return Node{}, fmt.Errorf("%w: invalid state directory %q", errMalformed, n.StateDir)
	}
	return n, nil
}
