package respapi

import (
	"slices"
	"sort"

	"github.com/quipudb/quipu/internal/api/respapi/resp"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/reuse"
	"github.com/quipudb/quipu/internal/store"
)

// burst holds the operations and the pending replies of commands that are executed together (see
// the package comment). A planner fills it, and a renderer encodes its replies. Its buffers are
// reused for the next burst.
type burst struct {
	sub     pool.Submission // the operations, and their results if the pool executes them
	results []store.Result  // the results if the burst bypasses the pool
	replies []reply         // in command order
	sealed  int             // later adds must not be merged into replies[:sealed]

	calls       []byte          // the encoded calls in sub.Ops
	optionsSlab []store.Options // see withRequestID
	flushes     []flush

	hasWrite            bool
	hasWriteWithoutID   bool
	hasLinearizableRead bool // at least one read must not be stale

	bytes    int // estimated size of the operations and replies
	numCalls int
	promised int // memory that the connection needs in order to complete the burst
}

// reply is a pending reply, which is rendered when the burst's results are available.
type reply struct {
	render renderFunc
	first  int    // index of the command's first operation in the burst
	count  int    // number of operations; for EXEC, the number of commands
	text   string // content of a reply that does not depend on results
	flags  int
	nested int // number of following replies that are nested in this reply, as with EXEC
}

// Bits of reply.flags.
const (
	flagGet     = 1 << iota // SET with the GET option
	flagAdds                // a run of adds, which the next add may extend
	flagWatched             // EXEC after WATCH
	flagCall                // an EXEC whose only nested reply is that of a call
)

// reset empties the burst, and releases slices that a large command has grown.
func (b *burst) reset() {
	b.sub.Ops = reuse.Reset(b.sub.Ops)
	b.sub.Groups = reuse.Reset(b.sub.Groups)
	b.sub.Results = reuse.Reset(b.sub.Results)
	b.results = reuse.Reset(b.results)
	b.replies = reuse.Reset(b.replies)
	b.sealed = 0
	b.calls = b.calls[:0]
	b.optionsSlab = reuse.Reset(b.optionsSlab)
	b.flushes = nil
	b.hasWrite = false
	b.hasWriteWithoutID = false
	b.hasLinearizableRead = false
	b.bytes = 0
	b.numCalls = 0
	b.promised = 0
}

// trim empties the burst and frees all of its buffers.
func (b *burst) trim() { *b = burst{sub: pool.Submission{Done: b.sub.Done}} }

// footprint returns the size of the burst's buffers in bytes.
func (b *burst) footprint() int {
	return sliceBytes(b.sub.Ops) + sliceBytes(b.sub.Groups) + sliceBytes(b.sub.Results) +
		sliceBytes(b.results) + sliceBytes(b.replies) +
		sliceBytes(b.optionsSlab) + cap(b.calls)
}

// maxBurstCalls limits the calls in a burst, unless they are in one transaction. A call can take
// far longer than its size suggests, and the pool lets other clients take turns only between
// bursts.
const maxBurstCalls = 128

// full reports whether the burst has reached its limit of operations, replies or bytes.
func (b *burst) full(maxBytes int) bool {
	bytes := b.bytes + b.numCalls*(maxBytes/maxBurstCalls)
	return len(b.sub.Ops) >= limit.BatchOps || len(b.replies) >= limit.BatchOps || bytes >= maxBytes
}

// addOp appends a copy of op. allowStale matters only for a read.
func (b *burst) addOp(op *store.Op, allowStale bool) {
	if !op.Kind.IsRead() {
		b.hasWrite = true
		b.hasWriteWithoutID = b.hasWriteWithoutID || op.ID().IsZero()
	} else if !allowStale {
		b.hasLinearizableRead = true
	}
	b.bytes += store.MaxEncodedOpSize(op)
	b.sub.Ops = append(b.sub.Ops, *op)
}

// addGroup marks a range of the burst's operations as a group. Groups cannot be nested.
func (b *burst) addGroup(g store.Group) {
	b.bytes += store.MaxEncodedGroupSize(&g)
	b.sub.Groups = append(b.sub.Groups, g)
}

// addWatch makes the operation with the given index, and the rest of its group if it has one, depend on w.
func (b *burst) addWatch(op int, w store.Watch) {
	groups := b.sub.Groups
	i := sort.Search(len(groups), func(i int) bool { return groups[i].First+groups[i].Count > op })
	if i == len(groups) || groups[i].First > op {
		b.sub.Groups = slices.Insert(groups, i, store.Group{First: op, Count: 1})
	}
	b.sub.Groups[i].Watches = append(b.sub.Groups[i].Watches, w)
}

// withRequestID returns a copy of o, which may be nil, with the given ID. It takes the copy
// from a slab, to avoid an allocation per operation.
func (b *burst) withRequestID(o *store.Options, id store.RequestID) *store.Options {
	if len(b.optionsSlab) == cap(b.optionsSlab) {
		// Start a new slab without copying. Earlier operations still point into the old slab.
		const minSlabLen, maxSlabLen = 4, 128
		size := min(max(minSlabLen, 2*cap(b.optionsSlab)), maxSlabLen)
		b.optionsSlab = make([]store.Options, 0, size)
	}
	b.optionsSlab = append(b.optionsSlab, store.Options{})
	c := &b.optionsSlab[len(b.optionsSlab)-1]
	if o != nil {
		*c = *o
	}
	c.ID = id
	return c
}

func (b *burst) addReply(r reply) {
	b.bytes += len(r.text)
	b.promised += 2 * len(r.text)
	b.replies = append(b.replies, r)
}

// replyToAdd adds the reply to an integer add, which must be the next operation. Consecutive adds
// share one pending reply, which renders an integer for each add.
func (b *burst) replyToAdd() {
	if n := len(b.replies); n > b.sealed && b.replies[n-1].flags == flagAdds {
		b.replies[n-1].count++
		return
	}
	b.addReply(reply{render: renderAdds, first: len(b.sub.Ops), count: 1, flags: flagAdds})
}

func (b *burst) replyError(text string) { b.addReply(reply{render: renderError, text: text}) }

// replySimple adds a simple string. Like replyBulk and replyRaw, it returns "", so that a plan
// function can end with it.
func (b *burst) replySimple(t string) string {
	b.addReply(reply{render: renderSimple, text: t})
	return ""
}

func (b *burst) replyBulk(t string) string {
	b.addReply(reply{render: renderBulk, text: t})
	return ""
}

// replyRaw adds a reply that f encodes immediately. The writer starts in RESP2.
func (b *burst) replyRaw(f func(w *resp.Writer)) string {
	var w resp.Writer
	f(&w)
	b.addReply(reply{render: renderRaw, text: string(w.Bytes())})
	return ""
}

// nestReplies nests all later replies in the reply with the given index.
func (b *burst) nestReplies(parent int) {
	b.replies[parent].nested = len(b.replies) - parent - 1
	b.sealed = len(b.replies)
}

// burstMark is a position in a burst.
type burstMark struct {
	ops, groups, replies        int
	hasWrite, hasWriteWithoutID bool
}

// mark returns the current end of the burst.
func (b *burst) mark() burstMark {
	return burstMark{len(b.sub.Ops), len(b.sub.Groups), len(b.replies), b.hasWrite, b.hasWriteWithoutID}
}

// since returns the operations and groups that were added after m.
func (b *burst) since(m burstMark) ([]store.Op, []store.Group) {
	return b.sub.Ops[m.ops:], b.sub.Groups[m.groups:]
}

// truncate removes the operations, groups and replies that were added after m.
func (b *burst) truncate(m burstMark) {
	b.sub.Ops = slices.Delete(b.sub.Ops, m.ops, len(b.sub.Ops))
	b.sub.Groups = slices.Delete(b.sub.Groups, m.groups, len(b.sub.Groups))
	b.replies = slices.Delete(b.replies, m.replies, len(b.replies))
	b.flushes = slices.DeleteFunc(b.flushes, func(f flush) bool { return f.op >= m.ops })
	b.hasWrite, b.hasWriteWithoutID = m.hasWrite, m.hasWriteWithoutID
}

// newResults returns zeroed results for a burst that bypasses the pool.
func (b *burst) newResults() []store.Result {
	b.results = slices.Grow(b.results[:0], len(b.sub.Ops))[:len(b.sub.Ops)]
	clear(b.results)
	return b.results
}

// fail returns the results of a burst that is rejected before the pool has seen it.
func (b *burst) fail(err error) []store.Result {
	b.sub.Results = slices.Grow(b.sub.Results[:0], len(b.sub.Ops))[:len(b.sub.Ops)]
	store.FailAll(b.sub.Results, err)
	return b.sub.Results
}
