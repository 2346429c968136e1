package respapi

import (
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/respapi/resp"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

// This file holds the renderer, and a render function for each common shape of reply.

// renderer is the context in which the replies of an executed burst are encoded.
type renderer struct {
	burst *burst
	out   *resp.Writer
	index int // of the reply being rendered

	// The remaining fields are not set inside a call, which has no rate limit and no nested calls.
	limits        *limit.Tenants // for the text of a name limit error
	rateLimitText string         // the error reply for the last burst that exceeded a rate limit
	memory        *reservation   // accounts for the large replies of calls
}

// renderFunc writes r to rd.out. results holds the results of the entire burst.
type renderFunc func(rd *renderer, r *reply, results []store.Result)

// render writes all replies of the burst.
func (rd *renderer) render(results []store.Result) {
	rd.renderRange(0, len(rd.burst.replies), results)
}

// renderNested writes the replies nested in r, which must be the reply being rendered.
func (rd *renderer) renderNested(r *reply, results []store.Result) {
	first := rd.index + 1
	rd.renderRange(first, first+r.nested, results)
}

func (rd *renderer) renderRange(first, end int, results []store.Result) {
	for i := first; i < end; i++ {
		r := &rd.burst.replies[i]
		rd.index = i
		r.render(rd, r, results)
		i += r.nested
	}
}

// renderIfFailed writes an error reply and returns true if any operation of r failed.
func (rd *renderer) renderIfFailed(r *reply, results []store.Result) bool {
	code := quipu.CodeOK
	for _, res := range results[r.first : r.first+r.count] {
		if code == quipu.CodeOK || code == quipu.CodeAborted && res.Code != quipu.CodeOK {
			code = res.Code // prefer the cause of an abort
		}
	}
	if code != quipu.CodeOK {
		rd.renderFailure(code, r, results)
	}
	return code != quipu.CodeOK
}

// renderFailure writes the error reply of a command in which an operation failed with code c.
//
// After WATCH, the command's other operations may have been applied. The
// usual reply would then wrongly imply that nothing changed, so the reply is UNKNOWN instead.
// It is also UNKNOWN if the outcome of any operation is unknown.
func (rd *renderer) renderFailure(c quipu.Code, r *reply, results []store.Result) {
	prefix := ""
	for i := r.first; i < r.first+r.count; i++ {
		applied := results[i].Code == quipu.CodeOK && !rd.burst.sub.Ops[i].Kind.IsRead()
		if results[i].Code == quipu.CodeUnknown || applied && c.Retryable() {
			rd.out.Error(codeText(quipu.CodeUnknown))
			return
		}
		if applied && !results[i].Replayed {
			prefix = "UNKNOWN the command was only partly applied: "
		}
	}
	rd.out.Error(prefix + rd.failureText(c, r))
}

// failureText returns the error reply for an operation of r that failed with code c.
func (rd *renderer) failureText(c quipu.Code, r *reply) string {
	switch c {
	case quipu.CodeRateLimited:
		return rd.rateLimitText
	case quipu.CodeTooManyNames:
		return nameLimitPrefix + rd.limits.TooManyNames(rd.burst.sub.Ops[r.first].Tenant)
	}
	return codeText(c)
}

// reserveForReply accounts for a call's reply of n bytes and its copy in the write buffer, and
// reports whether it could. The size is known only after the call, and reserving limit.EffectsBytes
// for each call would prevent pipelining.
func (rd *renderer) reserveForReply(n int) bool {
	if rd.memory.tryReserve(rd.burst.promised+2*n) != nil {
		return false
	}
	rd.burst.promised += 2 * n
	return true
}

func renderError(rd *renderer, r *reply, _ []store.Result)  { rd.out.Error(r.text) }
func renderSimple(rd *renderer, r *reply, _ []store.Result) { rd.out.Simple(r.text) }
func renderBulk(rd *renderer, r *reply, _ []store.Result)   { rd.out.Bulk(r.text) }
func renderRaw(rd *renderer, r *reply, _ []store.Result)    { rd.out.Raw(r.text) }

// resultWriter writes the reply for one successful operation.
type resultWriter func(w *resp.Writer, res *store.Result)

// renderOne returns a function that writes the reply of a command with one operation.
func renderOne(write resultWriter) renderFunc {
	return func(rd *renderer, r *reply, results []store.Result) {
		if !rd.renderIfFailed(r, results) {
			write(rd.out, &results[r.first])
		}
	}
}

// renderEach returns a function that writes an array with one element per operation.
func renderEach(write resultWriter) renderFunc {
	return func(rd *renderer, r *reply, results []store.Result) {
		if rd.renderIfFailed(r, results) {
			return
		}
		rd.out.Array(r.count)
		for i := range r.count {
			write(rd.out, &results[r.first+i])
		}
	}
}

// renderCountIf returns a function that writes the number of results that satisfy match.
func renderCountIf(match func(*store.Result) bool) renderFunc {
	return func(rd *renderer, r *reply, results []store.Result) {
		if rd.renderIfFailed(r, results) {
			return
		}
		n := int64(0)
		for i := range r.count {
			if match(&results[r.first+i]) {
				n++
			}
		}
		rd.out.Int(n)
	}
}

var (
	renderOK     = renderOne(func(w *resp.Writer, _ *store.Result) { w.Simple("OK") })
	renderType   = renderOne(func(w *resp.Writer, res *store.Result) { w.Simple(typeName(res.Type)) })
	renderCount  = renderOne(func(w *resp.Writer, res *store.Result) { w.Int(res.Value.Floor()) })
	renderSum    = renderOne(func(w *resp.Writer, res *store.Result) { w.BulkDecimal(res.Value) })
	renderGet    = renderOne(func(w *resp.Writer, res *store.Result) { writeValueIf(w, res.Existed, res.Value) })
	renderOld    = renderOne(func(w *resp.Writer, res *store.Result) { writeValueIf(w, res.Existed, res.Old) })
	renderStrLen = renderOne(func(w *resp.Writer, res *store.Result) { writeLengthIf(w, res.Existed, res.Value) })
	renderHGet   = renderOne(func(w *resp.Writer, res *store.Result) {
		writeValueIf(w, res.MemberExisted, res.Value)
	})
	renderHStrLen = renderOne(func(w *resp.Writer, res *store.Result) {
		writeLengthIf(w, res.MemberExisted, res.Value)
	})

	renderMGet = renderEach(func(w *resp.Writer, res *store.Result) {
		writeValueIf(w, res.Type == store.TypeCounter, res.Value)
	})
	renderHMGet = renderEach(func(w *resp.Writer, res *store.Result) {
		writeValueIf(w, res.MemberExisted, res.Value)
	})
	renderSMIsMember = renderEach(func(w *resp.Writer, res *store.Result) { w.OneIf(res.MemberExisted) })

	renderExisted      = renderCountIf(func(res *store.Result) bool { return res.Existed })
	renderChanged      = renderCountIf(func(res *store.Result) bool { return res.Changed })
	renderMembersFound = renderCountIf(func(res *store.Result) bool { return res.MemberExisted })
	renderMembersAdded = renderCountIf(func(res *store.Result) bool { return !res.MemberExisted })
)

// renderApplied writes 1 if a conditional write was applied, and 0 if its precondition was false.
func renderApplied(rd *renderer, r *reply, results []store.Result) {
	if code := results[r.first].Code; code == quipu.CodeOK || code == quipu.CodePrecondition {
		rd.out.OneIf(code == quipu.CodeOK)
	} else {
		rd.out.Error(rd.failureText(code, r))
	}
}

// writeSum writes a number from the result of an integer add. The number has a fraction only if the add replays
// the request ID of an add that was made over HTTP or with INCRBYFLOAT. It is then written as a bulk string,
// rather than truncated.
func writeSum(w *resp.Writer, d quipu.Decimal) {
	if d.IsInteger() {
		w.Int(d.Floor())
	} else {
		w.BulkDecimal(d)
	}
}

// writeValueIf writes value as a bulk string if it exists, and null otherwise.
func writeValueIf(w *resp.Writer, exists bool, value quipu.Decimal) {
	if exists {
		w.BulkDecimal(value)
	} else {
		w.Null()
	}
}

// writeLengthIf writes the length of the value's text if it exists, and 0 otherwise.
func writeLengthIf(w *resp.Writer, exists bool, value quipu.Decimal) {
	if exists {
		w.Int(int64(len(value.String())))
	} else {
		w.Int(0)
	}
}
