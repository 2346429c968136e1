package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

var batchKinds = map[string]quipu.Kind{
	"add": quipu.KindAdd, "set": quipu.KindSet, "reset": quipu.KindReset, "delete": quipu.KindDelete, "get": quipu.KindGet,
	"expire": quipu.KindExpire, "addItem": quipu.KindAddItem, "removeItem": quipu.KindRemoveItem,
}

// op turns a row of the body into an operation; header is the request's key.
func (j *opJSON) op(header quipu.RequestID) (quipu.Op, error) {
	kind, ok := batchKinds[j.Op]
	if !ok {
		return quipu.Op{}, quipu.Invalid("op", "is %q: it is add, set, reset, delete, get, expire, addItem or removeItem", j.Op)
	}
	op := quipu.Op{Kind: kind, Tenant: j.Tenant, Name: j.Name, Item: j.Item}
	switch {
	case kind == quipu.KindAdd && j.Delta == nil:
		op.Value = 1
	case kind == quipu.KindAdd:
		op.Value = *j.Delta
	case j.Delta != nil:
		return op, quipu.Invalid("delta", "is not taken by %s", j.Op)
	}
	switch {
	case kind == quipu.KindSet && j.Value == nil:
		return op, quipu.Invalid("value", "is missing")
	case kind == quipu.KindSet:
		op.Value = *j.Value
	case j.Value != nil:
		return op, quipu.Invalid("value", "is not taken by %s", j.Op)
	}
	var o quipu.Options
	if err := j.into(&o); err != nil {
		return op, err
	}
	var err error
	if o.Expiry, err = j.expiry(); err != nil {
		return op, err
	}
	if j.IfRevision != nil {
		o.If = quipu.Precondition{Kind: quipu.IfRevision, Revision: *j.IfRevision}
		if *j.IfRevision == 0 {
			o.If = quipu.Precondition{Kind: quipu.IfAbsent}
		}
	}
	if !kind.Reads() {
		o.ID = header
	}
	if j.Key != nil {
		if o.ID, err = quipu.ParseRequestID(*j.Key); err != nil {
			return op, err
		}
	}
	if o != (quipu.Options{}) {
		op.Options = &o
	}
	if !kind.Reads() && quipu.Reserved(op.Tenant) {
		return op, &quipu.Error{Code: quipu.CodeReserved, Field: "tenant"}
	}
	return op, op.Validate()
}

// leastRowBytes is the length of {"op":"get","name":"x"} and a comma.
const leastRowBytes = 24

// batchOps reads a batch's body.
func batchOps(body []byte, header quipu.RequestID) ([]quipu.Op, error) {
	ops := make([]quipu.Op, 0, min(limit.BatchOps, len(body)/leastRowBytes))
	err := eachRow(body, "operations", opJSON{Tenant: quipu.DefaultTenant}, func(i int, row *opJSON) error {
		op, err := row.op(header)
		if e := (*quipu.Error)(nil); errors.As(err, &e) {
			return &quipu.Error{Code: e.Code, Field: fmt.Sprintf("%d/%s", i, e.Field), Message: fmt.Sprintf("operation %d: %s", i, e.Error())}
		}
		ops = append(ops, op)
		return err
	})
	if err == nil {
		err = refuseNull(body)
	}
	if err == nil && len(ops) == 0 {
		err = quipu.Invalid("body", "is empty: it needs an operation")
	}
	if err != nil {
		return nil, err
	}
	quipu.NumberIDs(ops)
	return ops, nil
}

func (s *Server) batch(w http.ResponseWriter, r *http.Request) {
	header, err := unconditionalID(r)
	if err != nil {
		fail(w, r, err)
		return
	}
	body, release, err := s.readBody(w, r)
	defer release()
	if err != nil {
		fail(w, r, err)
		return
	}
	ops, err := batchOps(body, header)
	if err != nil {
		fail(w, r, err)
		return
	}
	var groups []store.Group
	atomic := r.URL.Query().Get("atomic") == "true"
	if atomic {
		groups = []store.Group{{Count: len(ops), AllOrNothing: true}}
	}
	var results []quipu.Result
	switch {
	case !atomic && onlyReads(ops):
		results = s.readBatch(w, r, ops)
	case r.URL.Query().Has(consistency.name):
		fail(w, r, quipu.Invalid(consistency.name, "is not taken by a batch that writes, or is atomic"))
		return
	default:
		results = s.commit(r, ops, groups)
	}
	status := http.StatusOK
	switch at := firstFailure(results); {
	case at >= 0 && (atomic || wholeRefused(results)):
		status = statusOf(results[at].Code)
		retryAfter(w, status)
	}
	applied, replayed := false, false
	for i := range results {
		applied = applied || results[i].Code == quipu.CodeOK && !ops[i].Kind.Reads()
		replayed = replayed || results[i].Replayed
	}
	if applied {
		s.remembered(w, header, replayed)
	}
	writeResults(w, r, status, ops, results)
}

// onlyReads reports whether a batch needs no place in the log.
func onlyReads(ops []quipu.Op) bool {
	return !slices.ContainsFunc(ops, func(op quipu.Op) bool { return !op.Kind.Reads() || op.Options != nil })
}

// readBatch answers a batch of reads, all at one point in time.
func (s *Server) readBatch(w http.ResponseWriter, r *http.Request, ops []quipu.Op) []quipu.Result {
	ctx, cancel := context.WithTimeout(r.Context(), s.cfg.Deadline)
	defer cancel()
	results := make([]quipu.Result, len(ops))
	from, _ := s.reader(w, r)
	if err := from.Read(ctx, ops, results); err != nil {
		w.Header().Del("Age")
		for i := range results {
			results[i] = quipu.Result{Code: asError(err).Code}
		}
	}
	return results
}

// wholeRefused reports whether the batch as a whole was refused or is unknown: all of
// it, for one reason that concerns no operation by itself. Where some of it was
// applied, no status may tell a caller, or a balancer, to send it again.
func wholeRefused(results []quipu.Result) bool {
	c := results[0].Code
	return (c.Retryable() || c == quipu.CodeTooLarge) && !slices.ContainsFunc(results, func(r quipu.Result) bool { return r.Code != c })
}
