package httpapi

import (
	"cmp"
	"encoding/json/v2"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpconn"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/wire"
)

// handlerFunc handles a request. If it returns an error, it must not have started the response.
type handlerFunc func(http.ResponseWriter, *http.Request) error

// ServeHTTP calls h, and responds with its error, if any.
func (h handlerFunc) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if err := h(w, r); err != nil {
		httpconn.AccountOf(r).Release() // the client may take long to receive the error
		WriteError(w, r, err)
	}
}

// infallible adapts a handler that writes its own errors.
func infallible(h http.HandlerFunc) handlerFunc {
	return func(w http.ResponseWriter, r *http.Request) error {
		h(w, r)
		return nil
	}
}

// problem is an error response. A handler returns one if a quipu.Error cannot describe the response.
type problem struct {
	quipu.Problem
	Quota       *quipu.QuotaStatus `json:"quota,omitempty"`       // the current period, if a quota denied the request
	Reservation *quipu.Reservation `json:"reservation,omitempty"` // if it is closed
	Reason      string             `json:"reason,omitempty" doc:"Why the event in field was rejected: duplicate, or the reason of an event's result."`
	wire.Stale
	retryAfter time.Duration // see setRetryAfter
}

func (p *problem) Error() string { return p.Detail }

// statusProblem returns a problem that has no quipu.Code. Nothing was applied, and a retry does not help.
func statusProblem(status int, problemType, detail string) *problem {
	return &problem{Problem: quipu.Problem{
		Type:    problemType,
		Title:   http.StatusText(status),
		Status:  quipu.StatusCode(status),
		Detail:  detail,
		Outcome: quipu.NotApplied.String(),
	}}
}

// notFound returns a problem with status 404. age is that of the read, if any, that found nothing.
func notFound(age wire.Stale, format string, args ...any) error {
	p := statusProblem(http.StatusNotFound, quipu.ProblemNotFound, fmt.Sprintf(format, args...))
	p.Stale = age
	return p
}

// unsupportedMedia returns a problem with status 415.
func unsupportedMedia(format string, args ...any) error {
	return statusProblem(http.StatusUnsupportedMediaType, quipu.ProblemPrefix+quipu.CodeInvalid.String(),
		fmt.Sprintf(format, args...))
}

// rateProblem converts the result of a rate limit check. It returns nil if err is nil.
func rateProblem(err *limit.RateError) error {
	if err == nil {
		return nil
	}
	p := newProblem(&quipu.Error{Code: quipu.CodeRateLimited, Message: err.Error()})
	p.retryAfter = err.RetryAfter
	return p
}

var statusByCode = map[quipu.Code]int{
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
	quipu.CodeUnsupported:  http.StatusUnprocessableEntity, // not 501, because a 5xx suggests a server fault
	quipu.CodeTooManyNames: http.StatusConflict,
	quipu.CodeNotInteger:   http.StatusConflict,
	quipu.CodeRateLimited:  http.StatusTooManyRequests,
	quipu.CodeBusy:         http.StatusTooManyRequests,
	quipu.CodeNotReady:     http.StatusServiceUnavailable,
	quipu.CodeDiskFull:     http.StatusInsufficientStorage,
	quipu.CodeDeadline:     http.StatusServiceUnavailable,
	quipu.CodeNoMajority:   http.StatusServiceUnavailable,
	quipu.CodeUnavailable:  http.StatusServiceUnavailable,
	quipu.CodeShardStopped: http.StatusServiceUnavailable,
	quipu.CodeUnknown:      http.StatusGatewayTimeout,

	// After a 503, NGINX would mark the node as failed. HAProxy would retry, and clients would then
	// have to report the outcome as unknown.
	quipu.CodeReadOnly:       http.StatusInsufficientStorage,
	quipu.CodeUnsafeDatabase: http.StatusInsufficientStorage,

	quipu.CodeQuotaExceeded:     http.StatusConflict, // not 429, after which many HTTP clients sleep and retry
	quipu.CodeNoQuota:           http.StatusNotFound,
	quipu.CodeReservationOpen:   http.StatusConflict,
	quipu.CodeNoReservation:     http.StatusNotFound,
	quipu.CodeReservationClosed: http.StatusConflict,
	quipu.CodeEventRejected:     http.StatusConflict,

	quipu.CodeUpgradeUnfinished: http.StatusConflict,

	quipu.CodeUnauthenticated: http.StatusUnauthorized,
	quipu.CodeForbidden:       http.StatusForbidden,
}

func statusOf(c quipu.Code) int { return cmp.Or(statusByCode[c], http.StatusInternalServerError) }

// newProblem returns the response for err.
func newProblem(err error) *problem {
	if p, ok := errors.AsType[*problem](err); ok {
		return p
	}
	if errors.Is(err, ErrRejected) {
		return statusProblem(http.StatusConflict, quipu.ProblemRejected, err.Error())
	}
	e := store.AsError(err)
	status := statusOf(e.Code)
	if e == errBodyIncomplete || e == errAbandoned {
		status = http.StatusRequestTimeout // a 5xx would make a load balancer blame the node for a slow client
	}
	p := statusProblem(status, quipu.ProblemPrefix+e.Code.String(), e.Error())
	p.Field, p.Outcome, p.Retryable = e.Field, e.Outcome().String(), e.Retryable()
	return p
}

var entryTooLarge = fmt.Sprintf(
	"body has operations that do not fit in a log entry of %d MiB; send fewer at a time", limit.EntryBytes>>20)

// opProblem describes a failed operation. If the name's state caused the failure, the problem
// includes the revision (if the name exists) and the value of the counter or field.
func (e *executor) opProblem(op *store.Op, r *store.Result) *problem {
	p := newProblem(r.Err())
	switch r.Code {
	case quipu.CodeTooManyNames:
		p.Detail = e.limits.TooManyNames(op.Tenant)
	case quipu.CodeTooLarge:
		if !e.backend.AtomicLimits().Sharded { // a table store has other limits: see pool.AtomicLimits.Check
			p.Field, p.Detail = "body", entryTooLarge
		}
	case quipu.CodeUnsafeDatabase:
		if err := e.writeError(); err != nil { // a result has only the code
			p.Detail = err.Error()
		}
	case quipu.CodeWrongKind, quipu.CodeOverflow, quipu.CodeOutOfBounds, quipu.CodePrecondition, quipu.CodeNotInteger:
		if r.Type == store.TypeCounter || r.Type == store.TypeHash && op.Kind.Accepts(store.ArgField) || !r.Existed {
			p.Value = &r.Value
		}
		if r.Existed {
			p.Revision = &r.Revision
		}
	}
	return p
}

// WriteError responds with err as an application/problem+json document, or in the format of OTLP on its routes.
func WriteError(w http.ResponseWriter, r *http.Request, err error) {
	p := newProblem(err)
	if isGRPC(r) {
		writeGRPCError(w, p)
		return
	}
	status, contentType := int(p.Status), "application/problem+json"
	var body []byte
	if r.Method == http.MethodPost && r.URL.Path == otlpPath {
		encoding, _ := otlpEncoding(r)
		status, contentType, body = otlpStatus(p), string(encoding), encoding.Status(p.Detail)
	} else {
		body, _ = json.Marshal(p, encodeOptions[wantsQuotedInts(r)]) // cannot fail for these field types
		body = append(body, '\n')
	}
	if status == http.StatusUnauthorized {
		// Basic makes browsers prompt.
		w.Header()["Www-Authenticate"] = []string{`Bearer realm="Quipu"`, `Basic realm="Quipu"`}
	}
	setRetryAfter(w, status, p.retryAfter)
	w.Header().Set("Content-Type", contentType)
	w.WriteHeader(status)
	w.Write(body)
}

// setRetryAfter sets the Retry-After header to delay, but at least a second, if status indicates a transient condition.
func setRetryAfter(w http.ResponseWriter, status int, delay time.Duration) {
	switch status {
	case http.StatusTooManyRequests, http.StatusServiceUnavailable, http.StatusInsufficientStorage:
		w.Header().Set("Retry-After", strconv.FormatInt(max(roundUp(delay, time.Second), 1), 10))
	}
}

// roundUp returns d as a number of units, rounded up.
func roundUp(d, unit time.Duration) int64 { return int64((d + unit - 1) / unit) }
