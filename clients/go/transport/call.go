package transport

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/cenkalti/backoff/v5"

	"github.com/quipudb/quipu/clients/go/quipu"
)

const (
	initialBackoff = 10 * time.Millisecond
	maxBackoff     = time.Second
	// slowAttempt is the time after which a canceled attempt counts against its server.
	slowAttempt = 100 * time.Millisecond
)

// Request describes a request, apart from its body.
type Request struct {
	Method string
	// Path is escaped, and starts with a slash.
	Path  string
	Query url.Values
	// ID, if not empty, is the Idempotency-Key header.
	ID string
	// MaxAge, if not nil, requests a stale read. If a server's data is older, the next server is tried.
	MaxAge *time.Duration
	// ResponseField, if not empty, is a JSON field that a successful response to [Transport.Do] must have. Without this
	// check, the status 200 from another service would look like an applied write or an empty report.
	ResponseField string
	// Problem, if not nil, receives the JSON body of an unsuccessful response to [Transport.Do].
	Problem any
}

// Batch is a request whose body is a list of entries, and whose response has one result for each.
type Batch struct {
	Request
	// Field names the JSON field that holds the entries. The results are then in the field "results". If it is empty,
	// the request and the response are arrays.
	Field string
	// ProxyMayRetry gives each request a new Idempotency-Key, which tells proxies that they may repeat it. Each write must
	// then have an ID in its body. No key is used twice, because a gateway may cache the response by it, and the next
	// request may have other entries.
	ProxyMayRetry bool
	// ShareKey, if not empty, allows this batch to share a request with others that have the same key, path and query.
	// Each of its writes must then have an ID in its body.
	ShareKey string
	Entries  []Entry
}

// Entry is one read or write of a [Batch].
type Entry struct {
	// Body is the entry as JSON.
	Body    []byte
	IsWrite bool
	// ID is reported with an unknown outcome.
	ID string
	// AtMostOnce forbids a retry once the entry may have been applied. It is for writes without an ID.
	AtMostOnce bool
	// Decode receives the entry's result in each attempt. It returns nil only if the entry succeeded, and an error from
	// [Malformed] if it does not understand the result.
	Decode func(result []byte) error
	// Err is set by [Transport.DoBatch]. It is a [*quipu.UnknownError] if the entry failed but may have been applied.
	Err error

	maybeApplied bool // an attempt has an unknown outcome
}

// Text receives a response of [Transport.Do] that is not JSON.
type Text string

// DecodeFunc receives the response of each successful attempt of [Transport.Do]. If it fails, the
// response counts as malformed.
type DecodeFunc func(payload []byte) error

// Do sends a request that is safe to repeat. It encodes body, and decodes a successful response into response, unless they
// are nil. The error is as for Entry.Err.
func (t *Transport) Do(ctx context.Context, r Request, body, response any) (err error) {
	e := &Entry{IsWrite: r.Method != http.MethodGet, ID: r.ID}
	if body != nil {
		if e.Body, err = json.Marshal(body); err != nil {
			return quipu.Invalid("request", "cannot be encoded: %v", err)
		}
	}
	e.Decode = func(payload []byte) error {
		if r.ResponseField != "" && !hasField(payload, r.ResponseField) {
			return Malformed(payload)
		}
		if decodeResponse(payload, response) != nil {
			return Malformed(payload)
		}
		return nil
	}
	target := t.target(&r)
	t.call(ctx, []*Entry{e}, func(ctx context.Context, server string, _ []*Entry) reply {
		reply, payload := t.send(ctx, server, target, &r, e.Body)
		if reply.err != nil && r.Problem != nil {
			_ = json.Unmarshal(payload, r.Problem) // reply.err describes any other body
		}
		reply.results = []json.RawMessage{payload}
		return reply
	})
	return e.Err
}

func decodeResponse(payload []byte, response any) error {
	switch response := response.(type) {
	case nil:
		return nil
	case *Text:
		*response = Text(payload)
		return nil
	case DecodeFunc:
		return response(payload)
	default:
		return json.Unmarshal(payload, response)
	}
}

func hasField(payload []byte, name string) bool {
	var fields map[string]json.RawMessage
	return json.Unmarshal(payload, &fields) == nil && fields[name] != nil
}

// DoBatch sends b, and sets the Err of each entry.
func (t *Transport) DoBatch(ctx context.Context, b *Batch) {
	entries := make([]*Entry, len(b.Entries))
	for i := range entries {
		entries[i] = &b.Entries[i]
	}
	target := t.target(&b.Request)
	t.call(ctx, entries, func(ctx context.Context, server string, pending []*Entry) reply {
		m := message{server: server, target: target, request: b.Request, field: b.Field, proxyMayRetry: b.ProxyMayRetry}
		for _, e := range pending {
			m.bodies = append(m.bodies, e.Body)
		}
		if b.ShareKey == "" {
			return t.sendEntries(ctx, m)
		}
		return t.sharer.share(ctx, b.ShareKey, m)
	})
}

// attemptFunc sends the pending entries of a call to one server.
type attemptFunc func(ctx context.Context, server string, pending []*Entry) reply

// call sets the Err of each entry, with the outcome of all attempts together.
func (t *Transport) call(ctx context.Context, entries []*Entry, attempt attemptFunc) {
	ctx, cancel := context.WithTimeout(ctx, t.config.Timeout)
	defer cancel()
	interruption := t.retry(ctx, slices.Clone(entries), attempt)
	for _, e := range entries {
		if e.Err == nil {
			continue
		}
		var last *quipu.Error
		if !e.IsWrite && errors.As(e.Err, &last) && last.Code == quipu.CodeUnknown {
			e.Err = &quipu.Error{Code: quipu.CodeNotReady, Message: "the read failed: " + last.Message, Cause: last.Cause}
		}
		if interruption != nil && isTemporary(e.Err) {
			e.Err = &interruptedError{e.Err, interruption}
		}
		if e.maybeApplied {
			e.Err = &quipu.UnknownError{ID: e.ID, Cause: e.Err}
		}
	}
}

// retry tries each server in turn until the results are final, or a retry would be unsafe. It backs off after each full
// round of servers. It returns an error only if ctx ended first.
func (t *Transport) retry(ctx context.Context, pending []*Entry, attempt attemptFunc) error {
	delays := backoff.ExponentialBackOff{
		InitialInterval: initialBackoff, MaxInterval: maxBackoff, Multiplier: 2, RandomizationFactor: 0.5,
	}
	dialFailures, tlsMismatches := 0, 0 // consecutive
	for n := 1; ; n++ {
		index, start := t.current.Load(), time.Now()
		attemptCtx, cancel := context.WithTimeout(ctx, t.config.AttemptTimeout)
		reply := attempt(attemptCtx, t.servers[index%uint32(len(t.servers))], pending)
		cancel()

		dialFailures = countStreak(dialFailures, errors.Is(reply.err, ErrNoServer))
		tlsMismatches = countStreak(tlsMismatches, isTLSMismatch(reply.err))
		allUnreachable := dialFailures >= len(t.servers)
		// Keep the errors from a reachable server, unless every server has since become unreachable.
		failure := reply.err
		if n == 1 || dialFailures == 0 || allUnreachable || reply.proxyRetried {
			failure = record(pending, reply)
		}
		// Reads and rejected writes are sent again too, because they may depend on a write that failed temporarily.
		pending = slices.DeleteFunc(pending, func(e *Entry) bool { return e.IsWrite && e.Err == nil })
		maybeApplied := slices.ContainsFunc(pending, func(e *Entry) bool { return e.maybeApplied })
		switch {
		case failure == nil:
			return nil
		case errors.Is(ctx.Err(), context.Canceled) && time.Since(start) < slowAttempt:
			return ctx.Err()
		}

		// Switch to the next server, unless a concurrent call already has. This also happens if ctx has ended, or impatient
		// callers would never leave a server that hangs.
		t.current.CompareAndSwap(index, index+1)
		switch {
		case slices.ContainsFunc(pending, func(e *Entry) bool { return e.AtMostOnce && e.maybeApplied }),
			allUnreachable && t.config.FailFast,
			tlsMismatches >= len(t.servers) && !maybeApplied: // waiting does not fix a configuration
			return ctx.Err()
		case n%len(t.servers) == 0:
			select {
			case <-time.After(min(reply.retryAfter, maxBackoff) + delays.NextBackOff()):
			case <-ctx.Done():
			}
		}
		if ctx.Err() == nil && t.config.OnRetry != nil {
			t.config.OnRetry(failure)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

// record stores the results of one attempt in its entries. It returns a temporary failure, if there was one.
func record(entries []*Entry, reply reply) (failure error) {
	for i, e := range entries {
		e.Err = reply.err
		if e.Err == nil {
			e.Err = e.Decode(reply.results[i])
		}
		// A rejection describes only a proxy's last attempt. But a proxy repeats a write without an ID only if that is safe.
		if e.IsWrite && (errors.Is(e.Err, quipu.ErrUnknown) || reply.proxyRetried && !e.AtMostOnce) {
			e.maybeApplied = true
		}
		if e.Err != nil && isTemporary(e.Err) {
			failure = e.Err
		}
	}
	return failure
}

// countStreak returns n+1 if the streak continues, and otherwise 0.
func countStreak(n int, continues bool) int {
	if continues {
		return n + 1
	}
	return 0
}
