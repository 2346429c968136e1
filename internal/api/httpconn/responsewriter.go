package httpconn

import (
	"cmp"
	"net/http"
)

// ResponseWriter observes a response for the statistics, the memory budget and the audit log. It is
// not safe for concurrent use.
type ResponseWriter struct {
	next    http.ResponseWriter
	account Account
	onStart func(status int) // may be nil
	status  int

	bytesIn, bytesOut int64
}

// NewResponseWriter wraps w, which responds to r.
func NewResponseWriter(w http.ResponseWriter, r *http.Request) *ResponseWriter {
	return &ResponseWriter{next: w, account: AccountOf(r)}
}

// OnStart arranges for f to be called when the response starts, before any of it is sent.
func (w *ResponseWriter) OnStart(f func(status int)) { w.onStart = f }

// Status returns the status with which the response started, or 0 if it has not.
func (w *ResponseWriter) Status() int { return w.status }

// RecordRequestBody records that the handler has read n bytes of the request's body in total.
func (w *ResponseWriter) RecordRequestBody(n int) { w.bytesIn = int64(n) }

// BodyBytes returns how much of the request's body was read, and of the response's was written.
func (w *ResponseWriter) BodyBytes() (in, out int64) { return w.bytesIn, w.bytesOut }

// Start records the status without sending it, unless the response has already started.
func (w *ResponseWriter) Start(status int) {
	if w.status == 0 && w.onStart != nil {
		w.onStart(status)
	}
	w.status = cmp.Or(w.status, status)
}

// Header implements [http.ResponseWriter].
func (w *ResponseWriter) Header() http.Header { return w.next.Header() }

// WriteHeader implements [http.ResponseWriter].
func (w *ResponseWriter) WriteHeader(status int) {
	w.Start(status)
	w.next.WriteHeader(status)
}

// Write implements [http.ResponseWriter]. While it blocks, the connection may be evicted.
func (w *ResponseWriter) Write(p []byte) (int, error) {
	w.Start(http.StatusOK)
	w.account.Stalled()
	defer w.account.Working()
	n, err := w.next.Write(p)
	w.bytesOut += int64(n)
	return n, err
}

// Unwrap gives http.ResponseController access to the underlying writer.
func (w *ResponseWriter) Unwrap() http.ResponseWriter { return w.next }
