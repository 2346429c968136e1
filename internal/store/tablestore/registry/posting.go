package registry

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Posting says to which entry of a journal an operation belongs. It has the operation
// carried out once, whoever sends it again and when: each name keeps the number of the
// journal's last entry that was posted to it, for ever, and passes over the earlier ones.
// The zero Posting is none.
type Posting struct {
	Journal [16]byte
	Number  uint64 // not 0; an entry, which has a higher one, is begun when all of the one before it was posted
}

// PostingTo returns the posting of an entry in the journal that a name leads.
func PostingTo(leader Name, number uint64) Posting {
	sum := sha256.Sum256([]byte(leader.id))
	return Posting{Journal: [16]byte(sum[:16]), Number: number}
}

// Cell is the guarded cell in which a name's partition notes the journal's last entry.
func (p *Posting) Cell() string { return "p" + string(p.Journal[:]) }

// Read asks a name's partition for that cell.
func (p *Posting) Read(partition table.Key) table.Read {
	return table.Read{Key: partition, From: p.Cell(), To: p.Cell() + "\x00", Guarded: true}
}

// Such a cell is encoded as
//
//	u8 format  uvarint number  u8 code  what else the operation was answered
const postedFormat = 1

// Encode returns the value of the cell when the operation has come to its end: a refusal is
// noted too, so that it can't be carried out later.
func (p *Posting) Encode(code quipu.Code, answer []byte) []byte {
	return append(append(binary.AppendUvarint([]byte{postedFormat}, p.Number), byte(code)), answer...)
}

// Posted reports whether a cell says that this entry or a later one was posted, and what the
// operation was answered: CodeUnknown if it was a later one, since nothing else of this one is
// kept then.
func (p *Posting) Posted(value []byte) (posted bool, code quipu.Code, answer []byte, err error) {
	r := fields.Read(value, postedFormat)
	number, code, answer := r.Uvarint(), quipu.Code(r.Byte()), r.Rest()
	if err := r.Err(); err != nil {
		return false, 0, nil, fmt.Errorf("the last entry that was posted: %w", err)
	}
	if number > p.Number {
		return true, quipu.CodeUnknown, nil, nil
	}
	return number == p.Number, code, answer, nil
}
