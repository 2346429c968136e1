package model

import (
	"errors"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

// applyCall runs a procedure directly on the model. The model does not enforce
// limit.EffectsBytes, which depends on the encoding.
func (m *Model) applyCall(op *store.Op) store.Result {
	res := store.Result{Now: m.time, Revision: m.opNumber}
	var call store.Call
	switch {
	case m.Evaluator == nil:
		res.Code = quipu.CodeUnsupported
		return res
	case !call.Decode(store.Payload(op)):
		res.Code = quipu.CodeInvalid
		return res
	}
	before := m.snapshot()
	reply, commit := m.Evaluator.Evaluate(nil, op.Tenant, &call, tx{m, op.Tenant})
	switch {
	case !commit:
		res.Code, res.Reply = quipu.CodeAborted, string(reply)
	case !op.ID().IsZero() && len(reply) > limit.StoredReplyBytes:
		res.Code = quipu.CodeTooLarge
	default:
		res.Reply = string(reply)
		return res
	}
	m.restore(before)
	return res
}

// tx implements store.Tx.
type tx struct {
	m      *Model
	tenant string
}

func (t tx) Now() int64 { return t.m.time }

func (t tx) Do(ops []store.Op, allOrNothing bool, results []store.Result) {
	var before *Model
	if allOrNothing {
		before = t.m.snapshot()
	}
	for i := range ops {
		if op := &ops[i]; op.Tenant != t.tenant || !op.ID().IsZero() || op.Name == "" {
			results[i] = store.Result{Code: quipu.CodeInvalid}
		} else {
			results[i] = t.m.applyOp(op)
		}
		if code := results[i].Code; allOrNothing && code != quipu.CodeOK {
			t.m.restore(before)
			for j := range ops {
				results[j] = t.m.reject(&ops[j], quipu.CodeAborted)
			}
			results[i].Code = code
			return
		}
	}
}

func (t tx) List(req store.ListRequest) (store.ListPage, error) {
	if req.Target != store.ListItems || req.Tenant != t.tenant {
		return store.ListPage{}, errors.New("a procedure can list only the items and fields of its tenant")
	}
	return t.m.List(req), nil
}
