package datadir

import (
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Format is the version of NODE that this program writes; older ones it reads.
// Format 1 knew only folders of a cluster, whose state lay in "state".
const Format = 2

// ID is a random 16-byte identity: of a cluster, or of an incarnation.
type ID [16]byte

// NewID draws an ID.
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
		return fmt.Errorf("id has %d characters, want %d", len(text), 2*len(id))
	}
	_, err := hex.Decode(id[:], text)
	return err
}

// Node is what NODE holds.
type Node struct {
	// Cluster is zero while the folder belongs to none; so is then all but
	// Name, Peers, JoinKey and Restoring.
	Cluster ID     `json:"cluster"`
	RaftID  uint64 `json:"raftId"`
	Name    string `json:"name"`
	// Ready says that log and state have been made.
	Ready bool `json:"ready"`
	// Restoring says that counters of another folder are being brought here: until
	// Ready nothing but Options.Restore may go on with it.
	Restoring bool `json:"restoring,omitempty"`
	// Incarnation is the last one whose beginning was seen applied, at log
	// index ConfirmedAt; zero if there was none.
	Incarnation ID     `json:"incarnation"`
	ConfirmedAt uint64 `json:"confirmedAt"`
	// Unconfirmed are the incarnations begun since: the entry that begins them
	// may or may not be in the log.
	Unconfirmed []ID `json:"unconfirmed"`
	// Peers are the addresses of other members, as last known.
	Peers []string `json:"peers,omitempty"`
	// Needed says, as last known, that the other members are no majority without this one's vote.
	Needed bool `json:"needed,omitempty"`
	// JoinKey marks the request to join a cluster, so that a repeated one is
	// recognised; zero once the folder belongs to one.
	JoinKey ID `json:"joinKey,omitzero"`
	// StateFolder is where the state lies; "" is "state".
	StateFolder string `json:"stateFolder,omitempty"`
	// LogRestart is where the log must go on since the state was replaced; nil
	// if it does.
	LogRestart *LogPoint `json:"logRestart,omitempty"`
}

// LogPoint is a place in the log.
type LogPoint struct {
	Index uint64 `json:"index"`
	Term  uint64 `json:"term"`
}

// State folders are "state", "state-2", "state-3" and so on: an incoming state
// takes the number after that of the state in use.
func stateFolder(number uint64) string {
	if number <= 1 {
		return stateDir
	}
	return fmt.Sprintf("%s-%d", stateDir, number)
}

// stateNumber returns the number of a state folder, 0 if the name is of none.
func stateNumber(name string) uint64 {
	if name == stateDir {
		return 1
	}
	n, err := strconv.ParseUint(strings.TrimPrefix(name, stateDir+"-"), 10, 64)
	if err != nil || n < 2 || stateFolder(n) != name {
		return 0
	}
	return n
}

// NODE is three lines, so that a person can read it:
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

// maxNodeBytes bounds NODE: names, ids of maxUnconfirmed starts and maxPeers
// addresses fit.
const maxNodeBytes = 1 << 18

func readNode(fsys vfs.FS, path string) (Node, error) {
	f, err := fsys.Open(path)
	if err != nil {
		return Node{}, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxNodeBytes+1))
	if err != nil {
		return Node{}, fmt.Errorf("read NODE: %w", err)
	}
	return decodeNode(data)
}

// ErrDamaged: NODE is not what was written.
var ErrDamaged = errors.New("damaged")

func decodeNode(data []byte) (Node, error) {
	const remedy = "restore NODE from a copy, or start with an empty folder"
	text := string(data)
	var format int
	if _, err := fmt.Sscanf(text, nodeMagic+"%d\n", &format); err != nil {
		return Node{}, fmt.Errorf("NODE is %w: it does not begin with %q: %s", ErrDamaged, nodeMagic, remedy)
	}
	if format > Format {
		return Node{}, fmt.Errorf("NODE has format %d, this program knows up to %d: use the newer program that wrote it", format, Format)
	}
	at := strings.LastIndex(strings.TrimSuffix(text, "\n"), "\n") + 1
	var sum uint32
	if _, err := fmt.Sscanf(text[at:], "crc32c %08x\n", &sum); err != nil || sum != crc32.Checksum(data[:at], castagnoli) {
		return Node{}, fmt.Errorf("NODE is %w: its checksum does not match: %s", ErrDamaged, remedy)
	}
	lines := strings.SplitN(text[:at], "\n", 3)
	var n Node
	if err := json.Unmarshal([]byte(lines[1]), &n); err != nil {
		return Node{}, fmt.Errorf("NODE is %w: %w: %s", ErrDamaged, err, remedy)
	}
	if n.StateFolder != "" && stateNumber(n.StateFolder) == 0 {
		return Node{}, fmt.Errorf("NODE is %w: %q is no folder of a state: %s", ErrDamaged, n.StateFolder, remedy)
	}
	return n, nil
}

// Read returns what NODE of a folder holds, without locking it.
func Read(fsys vfs.FS, path string) (Node, error) {
	n, err := readNode(fsys, fsys.PathJoin(path, nodeFile))
	if err != nil {
		return Node{}, fmt.Errorf("data folder %s: %w", path, err)
	}
	return n, nil
}
