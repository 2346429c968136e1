package registry

import (
	"encoding/binary"
	"fmt"
	"strings"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// The registry is one partition. Its cells, in byte order, so that one read from an
// ending on gives all that a node does not know yet:
//
//	ended/<number 8>   guarded   id 16 | epoch 8 | node
//	head               guarded   last epoch 8 | last ending 8; every change changes it
//	live/<id 16>       guarded   epoch 8 | node
//	seen/<id 16>       plain     µs since the Unix epoch 8 | Config.About
//
// Numbers are big-endian.
const (
	endedCell = "ended/"
	headCell  = "head"
	liveCell  = "live/"
	seenCell  = "seen/"
)

var partition = table.Key{Family: 'R', ID: "lives"}

func number(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

func toID(s string) (id ID) {
	copy(id[:], s)
	return id
}

func encodeLive(epoch uint64, node string) []byte { return append(number(epoch), node...) }

func decodeLive(c table.Cell) (Life, error) {
	id := strings.TrimPrefix(c.Name, liveCell)
	if len(id) != len(ID{}) || len(c.Value) < 8 {
		return Life{}, fmt.Errorf("cell %q is malformed", c.Name)
	}
	return Life{ID: toID(id), Epoch: binary.BigEndian.Uint64(c.Value), Node: string(c.Value[8:])}, nil
}

func encodeEnded(l Life) []byte { return append(l.ID[:], encodeLive(l.Epoch, l.Node)...) }

func decodeEnded(c table.Cell) (Life, error) {
	n := strings.TrimPrefix(c.Name, endedCell)
	if len(n) != 8 || len(c.Value) < 24 {
		return Life{}, fmt.Errorf("cell %q is malformed", c.Name)
	}
	return Life{
		ID:     toID(string(c.Value[:16])),
		Epoch:  binary.BigEndian.Uint64(c.Value[16:]),
		Node:   string(c.Value[24:]),
		Ending: binary.BigEndian.Uint64([]byte(n)),
	}, nil
}
