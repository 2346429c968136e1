package httpapi

import (
	"encoding/json/v2"
	"strconv"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// encodeResults returns the response body of a batch. It produces the same bytes as json.Marshal of a
// []wire.Result, plus a newline. If quoted is true, numbers are encoded as strings.
//
// It saves about a fifth of the CPU time of a batch of 100 adds. Errors are rare, so they go through json.Marshal.
func (e *executor) encodeResults(ops []store.Op, results []store.Result, quoted bool) []byte {
	const typicalResultBytes = 128
	out := append(make([]byte, 0, typicalResultBytes*len(results)+len("[]")), '[')
	for i := range results {
		if i > 0 {
			out = append(out, ',')
		}
		out = e.appendResult(out, &ops[i], &results[i], quoted)
	}
	return append(out, ']', '\n')
}

func (e *executor) appendResult(out []byte, op *store.Op, r *store.Result, quoted bool) []byte {
	resp := newWriteResponse(op, r)
	out = append(out, `{"outcome":"`...)
	out = append(out, r.Outcome().String()...)
	out = appendDecimal(append(out, `","value":`...), resp.Value, quoted)
	out = appendDecimal(append(out, `,"applied":`...), resp.Applied, quoted)
	out = appendUint(append(out, `,"revision":`...), resp.Revision, quoted)
	out = strconv.AppendBool(append(out, `,"replayed":`...), resp.Replayed)
	out = appendDecimal(append(out, `,"old":`...), r.Old, quoted)
	if resp.Changed != nil {
		out = strconv.AppendBool(append(out, `,"changed":`...), *resp.Changed)
	}
	if r.Existed {
		out = append(out, `,"existed":true`...)
	}
	if r.MemberExisted {
		out = append(out, `,"memberExisted":true`...)
	}
	if resp.TTLMs != 0 {
		out = appendDecimal(append(out, `,"ttlMs":`...), quipu.Int(resp.TTLMs), quoted)
		out = appendDecimal(append(out, `,"expireAtMs":`...), quipu.Int(r.ExpireAt), quoted)
	}
	if r.Code != quipu.CodeOK {
		body, _ := json.Marshal(e.opProblem(op, r), encodeOptions[quoted]) // cannot fail for these field types
		out = append(append(out, `,"error":`...), body...)
	}
	return append(out, '}')
}
