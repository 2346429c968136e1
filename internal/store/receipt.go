package store

import (
	"github.com/cespare/xxhash/v2"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// Receipt is the data that a store saves with a used request ID in order to handle retries.
type Receipt struct {
	// Fingerprint identifies the original operation. See Matches.
	Fingerprint uint64
	// Result is the original result. Its reply has at most limit.StoredReplyBytes.
	Result Result
}

// isReceiptCode reports whether a receipt can have code c. See Options.StoreRejection.
func isReceiptCode(c quipu.Code) bool {
	switch c {
	case quipu.CodeOK, quipu.CodePrecondition, quipu.CodeWrongKind, quipu.CodeTooManyNames, quipu.CodeNotInteger,
		quipu.CodeOutOfBounds, quipu.CodeOverflow, quipu.CodeAborted:
		return true
	}
	return false
}

// UsesUpID reports whether op, whose request ID is unused, must store a result with code c under that ID.
func UsesUpID(op *Op, c quipu.Code) bool {
	return !op.ID().IsZero() && (c == quipu.CodeOK || op.Options.StoreRejection && isReceiptCode(c))
}

// NewReceipt returns the receipt for an operation that had result r.
func NewReceipt(op *Op, r Result) Receipt {
	return Receipt{Fingerprint: Fingerprint(op), Result: r}
}

// Fingerprint hashes an operation's kind, member, value and options, excluding the request ID. Stores
// use it to distinguish a retry from a different operation with the same ID. Fingerprints are stored,
// so the computation must never change.
func Fingerprint(op *Op) uint64 {
	if op.Kind == OpCall || op.Kind == OpEffects || op.Kind == OpQuota {
		return op.Options.Fingerprint
	}
	var buf [128]byte
	b := append(buf[:0], byte(op.Kind))
	b = AppendDecimal(b, op.Value)
	if op.Options != nil {
		b = AppendOptions(b, op.Options, false /* withID */)
	}
	b = append(b, op.Member...)
	return xxhash.Sum64(b)
}

// Matches reports whether op is a retry of the operation that produced the receipt.
func (rc *Receipt) Matches(op *Op) bool { return rc.Fingerprint == Fingerprint(op) }
