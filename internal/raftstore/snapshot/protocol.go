package snapshot

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"time"
)

// This file defines the snapshot transfer protocol.
//
// A follower that needs entries that the leader has truncated fetches the files of the leader's last
// checkpoint. It first requests a manifest and then one chunk at a time, so its own disk sets the
// pace. It repeats a request if the response is lost. Meanwhile the leader retains the log after the
// snapshot, up to a size limit.
//
// The files are written to a new directory. Once they are durable and verified, an atomic update of the
// NODE file makes them the current state. A crash leaves either the old state or the complete new one. If the
// files are corrupt, the follower keeps its state and tells the leader, which then checks its own copy.
//
// The old state may be the last good copy, so the disk must hold both. Until it can, the follower reports a full
// disk and only repeats its request for the manifest.

const (
	// chunkBytes is the maximum amount of file data in one response.
	chunkBytes = 512 << 10
	// fetchTimeout is how long to wait for a response before repeating the request.
	fetchTimeout = 2 * time.Second
	// maxFetchRetries is how many times a request is repeated before the transfer is abandoned.
	maxFetchRetries = 10
	// maxFetchRate, in bytes per second, keeps a transfer from slowing down the cluster.
	maxFetchRate = 64 << 20
	// refetchDelay is the wait after a download has run out of space, although the file system had reported enough.
	refetchDelay = time.Minute
	// sessionIdleTimeout is how long the server keeps a snapshot after the last request for it.
	sessionIdleTimeout = time.Minute
)

// fetchRequest requests the chunk at Offset of the file with index File in the manifest. Session 0
// requests the manifest of a new snapshot.
type fetchRequest struct {
	Session uint64 `json:"session"`
	File    int    `json:"file"`
	Offset  int64  `json:"offset"`
	// Rejected reports that the snapshot failed verification. Such a request gets no response.
	Rejected bool `json:"rejected,omitempty"`
}

// manifestFile is the value of File in the response that carries the manifest.
const manifestFile = -1

// chunkHeader is the response to a fetchRequest. Index and Term identify the snapshot's last entry.
type chunkHeader struct {
	fetchRequest
	Index       uint64         `json:"index"`
	Term        uint64         `json:"term"`
	Files       []snapshotFile `json:"files,omitempty"` // only in the manifest
	SessionLost bool           `json:"gone,omitempty"`  // the fetcher must start over
}

type snapshotFile struct {
	Name  string `json:"name"`
	Bytes int64  `json:"bytes"`
}

// encode returns the message for a chunk:
//
//	header length (uvarint) | header (JSON) | data
func (c *chunkHeader) encode(data []byte) []byte {
	header, err := json.Marshal(c)
	if err != nil {
		panic(err) // this type always marshals
	}
	out := binary.AppendUvarint(make([]byte, 0, len(header)+len(data)+binary.MaxVarintLen64), uint64(len(header)))
	return append(append(out, header...), data...)
}

func (c *chunkHeader) decode(payload []byte) (data []byte, err error) {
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
