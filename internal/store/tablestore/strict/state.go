package strict

import (
	"encoding/binary"
	"fmt"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger/model"
	"github.com/quipudb/quipu/internal/store/tablestore/fields"
)

// state is what a counter's head holds: the counter, and which of its request ids
// were taken away.
type state struct {
	model.NameState
	// forgotten is the time up to which there are no more cells of timed ids, and kept
	// the first generation of the others that may still have cells. Cells are looked
	// for from there on only: before lie the traces of those that were deleted.
	forgotten int64
	kept      uint64
}

// A state is encoded as
//
//	u8 format  u8 kind  varint value  varint expiry
//	uvarint number  uvarint number − revision  uvarint number − last removal
//	varint time  varint time − horizon  varint time − beginning of the generation
//	uvarint generation  uvarint n of ids  varint time − forgotten  uvarint generation − kept
const stateFormat = 1

func (s *state) encode() []byte {
	b := append(make([]byte, 0, 64), stateFormat, byte(s.Kind))
	b = binary.AppendVarint(b, s.Value)
	b = binary.AppendVarint(b, s.ExpireAt)
	b = binary.AppendUvarint(b, s.Number)
	b = binary.AppendUvarint(b, s.Number-s.Revision)
	b = binary.AppendUvarint(b, s.Number-s.LastRemoval)
	b = binary.AppendVarint(b, s.Time)
	b = binary.AppendVarint(b, s.Time-s.Horizon)
	b = binary.AppendVarint(b, s.Time-s.GenerationStart)
	b = binary.AppendUvarint(b, s.Generation)
	b = binary.AppendUvarint(b, uint64(s.IDs))
	b = binary.AppendVarint(b, s.Time-s.forgotten)
	return binary.AppendUvarint(b, s.Generation-s.kept)
}

func decodeState(data []byte) (state, error) {
	r := fields.Read(data, stateFormat)
	var s state
	s.Kind = quipu.NameKind(r.Byte())
	s.Value, s.ExpireAt = r.Varint(), r.Varint()
	s.Number = r.Uvarint()
	s.Revision = s.Number - r.Uvarint()
	s.LastRemoval = s.Number - r.Uvarint()
	s.Time = r.Varint()
	s.Horizon = s.Time - r.Varint()
	s.GenerationStart = s.Time - r.Varint()
	s.Generation = r.Uvarint()
	ids := r.Uvarint()
	s.IDs = int(ids)
	s.forgotten = s.Time - r.Varint()
	s.kept = s.Generation - r.Uvarint()
	r.Require(s.Kind <= quipu.KindItems && ids <= maxIDs && s.kept <= s.Generation)
	if err := r.Err(); err != nil {
		return state{}, fmt.Errorf("a counter: %w", err)
	}
	return s, nil
}

// maxIDs is above any limit of request ids that there ever was.
const maxIDs = 1 << 30
