package respapi

import (
	"slices"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/reuse"
	"github.com/quipudb/quipu/internal/store"
)

// This file lets scripts wait, instead of fail, when their tenant has used its allowance in a
// commit (see store.CodeDeferred).
//
// The tail of a burst is its final run of commands that are each one call. Only these calls are
// deferrable, because no other command can overtake them. They do not change the client's state
// either. If the store defers the end of the tail, the session renders the earlier replies, and
// moves back in its read buffer to plan the deferred commands again. If the whole burst was
// deferred, the next one keeps its deadline and its place in the queue.

// deferral tracks the deferrable and the deferred calls of a connection.
type deferral struct {
	tail       []tailCall // corresponds to the last operations of the burst
	burstInput int        // bytes of input that the burst has consumed
	// repeatBytes is the length of the deferred commands at the start of the unprocessed input.
	repeatBytes int
	// repeated is set if the burst consists of deferred commands, which the statistics and the rate
	// limit have already counted.
	repeated bool
	stalled  bool // the whole of the last burst was deferred
}

type tailCall struct {
	offset  int    // of the command in the burst's input
	reply   int    // index of the command's first reply
	encoded []byte // the operation's payload
}

// extendTail adds the call that has just been planned to the tail.
func (d *deferral) extendTail(call tailCall) { d.tail = append(d.tail, call) }

// clearTail makes the calls planned so far not deferrable.
func (d *deferral) clearTail() { d.tail = reuse.Reset(d.tail) }

// hasLongTail reports whether a command other than a call should wait for the next burst, so that
// the many calls before it stay deferrable. Ending the burst after every call would cost a mixed
// pipeline one commit for each script.
func (d *deferral) hasLongTail() bool {
	const longTailCalls = 8
	return len(d.tail) >= longTailCalls
}

// pending reports whether the unprocessed input starts with deferred commands.
func (d *deferral) pending() bool { return d.repeatBytes > 0 }

// acceptsMore reports whether a burst may continue after n bytes of input. Deferred commands do not
// share a burst with new commands.
func (d *deferral) acceptsMore(n int) bool { return !d.pending() || n < d.repeatBytes }

// endBurst marks the tail of b as deferrable. The burst has consumed n bytes of input.
func (d *deferral) endBurst(b *burst, n int) {
	for _, c := range d.tail {
		store.MarkDeferrable(c.encoded)
	}
	b.sub.Resubmitted = d.stalled
	d.stalled = false
	d.burstInput = n
	d.repeated = d.pending()
	d.repeatBytes = max(d.repeatBytes-n, 0)
}

// rewind removes the commands from the first deferred call onward from the burst, and returns them
// to the unprocessed input. It never repeats a call that may have been applied.
func (d *deferral) rewind(b *burst, in *input, results []store.Result) {
	var first *tailCall
	for i := len(d.tail) - 1; i >= 0; i-- {
		res := &results[len(results)-len(d.tail)+i]
		if res.Code == store.CodeDeferred {
			first = &d.tail[i]
		} else if res.Outcome() != quipu.NotApplied && !res.Replayed {
			break
		}
	}
	if first != nil {
		d.stalled = first.offset == 0
		n := d.burstInput - first.offset
		in.unread(n)
		d.repeatBytes += n
		b.replies = slices.Delete(b.replies, first.reply, len(b.replies))
	}
}
