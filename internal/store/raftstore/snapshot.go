package raftstore

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// A member whose next entries were cut from the leader's log fetches a snapshot:
// the files of the leader's last checkpoint, chunk by chunk. It asks for each
// chunk, so that its own disk sets the pace, and asks again where an answer is
// lost. While it does, the log behind the snapshot stays (within a bound).
//
// The files go into a new folder beside the state. When all are durable one
// rename makes them the state, and the log goes on behind them. If the node stops
// in between, it has the former state, or the new one whole.

const (
	// chunkBytes is how much of a file is sent at once.
	chunkBytes = 512 << 10
	// fetchAgainAfter is when a chunk counts as lost.
	fetchAgainAfter = 2 * time.Second
	// fetchTries is for how many lost chunks in a row a member is asked.
	fetchTries = 10
	// fetchRate is how many bytes a second a member asks for at most, so that the
	// others go on as fast as before.
	fetchRate = 64 << 20
	// serveIdle is how long a snapshot is kept for a member that asks no more.
	serveIdle = time.Minute
)

// fetchRequest asks for the part of a snapshot at File and Offset. Session 0 asks
// for a new snapshot.
type fetchRequest struct {
	Session uint64 `json:"session"`
	File    int    `json:"file"`
	Offset  int64  `json:"offset"`
}

// outgoing begins the names of folders that hold snapshots for others. What a crash
// left of them is removed at the next start.
const outgoing = "outgoing-"

func removeOutgoing(fs vfs.FS, dir string) error {
	names, err := fs.List(dir)
	for _, name := range names {
		if strings.HasPrefix(name, outgoing) {
			err = errors.Join(err, fs.RemoveAll(fs.PathJoin(dir, name)))
		}
	}
	return err
}

// wholeSnapshot, as File, marks the answer that tells of the snapshot.
const wholeSnapshot = -1

// chunk is the answer; the data follows it. Index, Term and Files are those of
// the whole snapshot.
type chunk struct {
	fetchRequest
	Index uint64         `json:"index"`
	Term  uint64         `json:"term"`
	Files []snapshotFile `json:"files,omitempty"` // in the first answer
	Gone  bool           `json:"gone,omitempty"`  // the session: begin anew
}

type snapshotFile struct {
	Name  string `json:"name"`
	Bytes int64  `json:"bytes"`
}

// A chunk is encoded as uvarint length and JSON of chunk, then the data.
func (c *chunk) encode(data []byte) []byte {
	head, err := json.Marshal(c)
	if err != nil {
		panic(err) // plain data
	}
	out := binary.AppendUvarint(make([]byte, 0, len(head)+len(data)+binary.MaxVarintLen64), uint64(len(head)))
	return append(append(out, head...), data...)
}

func (c *chunk) decode(payload []byte) (data []byte, err error) {
	n, used := binary.Uvarint(payload)
	if used <= 0 || n > uint64(len(payload)-used) {
		return nil, errors.New("malformed chunk")
	}
	payload = payload[used:]
	return payload[n:], json.Unmarshal(payload[:n], c)
}

func totalBytes(files []snapshotFile) (n int64) {
	for _, f := range files {
		n += f.Bytes
	}
	return n
}
