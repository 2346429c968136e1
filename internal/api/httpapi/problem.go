package httpapi

import (
	"context"
	"errors"
	"net/http"
	"strconv"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/quipudb/quipu"
)

const problemPrefix = "urn:quipu:problem:"

// status is an HTTP status: a number also where the caller wants 64-bit
// integers as strings.
type status int

// MarshalJSONTo implements json.MarshalerTo.
func (s status) MarshalJSONTo(e *jsontext.Encoder) error {
	return e.WriteValue(strconv.AppendInt(nil, int64(s), 10))
}

// statuses maps codes to statuses.
var statuses = map[quipu.Code]int{
	quipu.CodeOK:           http.StatusOK,
	quipu.CodeWrongKind:    http.StatusConflict,
	quipu.CodeOverflow:     http.StatusConflict,
	quipu.CodeOutOfBounds:  http.StatusConflict,
	quipu.CodePrecondition: http.StatusPreconditionFailed,
	quipu.CodeIDReused:     http.StatusUnprocessableEntity,
	quipu.CodeIDExpired:    http.StatusConflict,
	quipu.CodeIDAhead:      http.StatusConflict,
	quipu.CodeAborted:      http.StatusConflict,
	quipu.CodeInvalid:      http.StatusBadRequest,
	quipu.CodeReserved:     http.StatusForbidden,
	quipu.CodeTooLarge:     http.StatusRequestEntityTooLarge,
	quipu.CodeUnsupported:  http.StatusUnprocessableEntity, // nothing is wrong with the server
	quipu.CodeIDsFull:      http.StatusConflict,
	quipu.CodeBusy:         http.StatusTooManyRequests,
	quipu.CodeNotReady:     http.StatusServiceUnavailable,
	quipu.CodeDiskFull:     http.StatusInsufficientStorage,
	quipu.CodeDeadline:     http.StatusServiceUnavailable,
	quipu.CodeNoMajority:   http.StatusServiceUnavailable,
	quipu.CodeUnknown:      http.StatusGatewayTimeout,
}

func statusOf(c quipu.Code) int {
	if s, ok := statuses[c]; ok {
		return s
	}
	return http.StatusInternalServerError
}

// asError gives an error that has no code of ours one.
func asError(err error) *quipu.Error {
	e := (*quipu.Error)(nil)
	switch {
	case errors.As(err, &e):
		return e
	case errors.Is(err, context.DeadlineExceeded):
		return &quipu.Error{Code: quipu.CodeDeadline}
	default:
		return &quipu.Error{Code: quipu.CodeNotReady, Message: err.Error()}
	}
}

func newProblem(err error) problem {
	e := asError(err)
	code := statusOf(e.Code)
	if e == errSlowBody {
		code = http.StatusRequestTimeout // the caller's doing: a balancer must not take the node for slow
	}
	return problem{
		Type: problemPrefix + e.Code.String(), Title: http.StatusText(code), Status: status(code), Detail: e.Error(), Field: e.Field,
		Outcome: e.Outcome().String(), Retryable: e.Retryable(),
	}
}

func resultProblem(r *quipu.Result) problem {
	p := newProblem(r.Err())
	switch r.Code {
	case quipu.CodeWrongKind, quipu.CodeOverflow, quipu.CodeOutOfBounds, quipu.CodePrecondition:
		if r.Kind == quipu.KindCounter || !r.Existed {
			p.Value = &r.Value
		}
		if r.Existed {
			p.Revision = &r.Revision
		}
	}
	return p
}

func writeProblem(w http.ResponseWriter, r *http.Request, p problem) {
	w.Header().Set("Content-Type", "application/problem+json")
	retryAfter(w, int(p.Status))
	body, _ := json.Marshal(p, json.StringifyNumbers(intString(r))) // of plain fields: never fails
	w.WriteHeader(int(p.Status))
	w.Write(append(body, '\n'))
}

// retryAfter says when to try again, with the statuses of what passes by itself.
func retryAfter(w http.ResponseWriter, status int) {
	switch status {
	case http.StatusTooManyRequests, http.StatusServiceUnavailable, http.StatusInsufficientStorage:
		w.Header().Set("Retry-After", "1")
	}
}

func fail(w http.ResponseWriter, r *http.Request, err error) { writeProblem(w, r, newProblem(err)) }

// Refuse answers with an error as all routes do, for who serves before the API can.
func Refuse(w http.ResponseWriter, r *http.Request, err error) { fail(w, r, err) }

func notFound(w http.ResponseWriter, r *http.Request, what string) { writeProblem(w, r, absent(what)) }

func absent(what string) problem {
	return problem{
		Type: problemPrefix + "not-found", Title: http.StatusText(http.StatusNotFound), Status: http.StatusNotFound,
		Detail: what, Outcome: quipu.NotApplied.String(),
	}
}
