package peer

import (
	"context"
	"errors"
	"fmt"
	"time"
)

var (
	// ErrNotSent means that the remote node did not process the request. It is safe to retry on any
	// node.
	ErrNotSent = errors.New("request not sent")
	// ErrNoResponse means that the request was sent but no response arrived. Its outcome is unknown.
	ErrNoResponse = errors.New("no response")
)

// callTimeout limits a call on both sides, even if the context has no deadline.
const callTimeout = time.Minute

// RemoteError is the text of an error returned by the remote node's Handler.
type RemoteError string

func (e RemoteError) Error() string { return string(e) }

// Call sends a request of at most MaxRequestBytes to the node at addr and returns a response of at
// most MaxMessageBytes. It gives up when ctx is done or after one minute. An error is a RemoteError,
// or wraps ErrNotSent or ErrNoResponse.
func (t *Transport) Call(ctx context.Context, addr string, request []byte) ([]byte, error) {
	if len(request) > MaxRequestBytes {
		return nil, fmt.Errorf("%w: request has %d bytes, the limit is %d", ErrNotSent, len(request), MaxRequestBytes)
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	c, err := t.dial(ctx, addr)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotSent, contextCauseOr(ctx, err))
	}
	defer c.conn.Close()
	stop := context.AfterFunc(ctx, func() { c.conn.Close() })
	defer stop()
	// A failed write counts as not sent, because the receiver ignores incomplete frames.
	if err := c.write(kindRequest, request); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotSent, contextCauseOr(ctx, err))
	}
	c.clearDeadline()
	kind, response, err := c.in.next(MaxMessageBytes)
	if err != nil {
		return nil, fmt.Errorf("%w from %s: %w", ErrNoResponse, addr, contextCauseOr(ctx, err))
	}
	switch kind {
	case kindAccepted:
		return response, nil
	case kindBusy:
		return nil, fmt.Errorf("%w: %s is handling too many calls", ErrNotSent, addr)
	}
	return nil, RemoteError(response)
}

// contextCauseOr returns the cause of ctx if it is done, and err otherwise. An I/O error after
// cancellation is only a symptom.
func contextCauseOr(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// serveCall passes a request to the Handler and writes the response.
func (t *Transport) serveCall(s *session, request []byte) error {
	t.mu.Lock()
	full := t.calls == maxCalls
	if !full {
		t.calls++
	}
	t.mu.Unlock()
	if full {
		return s.write(kindBusy, nil)
	}
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.calls--
	}()
	s.clearDeadline()
	// The caller sends nothing more, so a read returns only when it disconnects.
	ctx, cancel := context.WithTimeout(t.ctx, callTimeout)
	readerDone := make(chan struct{})
	go func() {
		defer close(readerDone)
		defer cancel()
		_, _, _ = s.in.next(0) // any result ends the call
	}()
	defer func() { s.conn.Close(); <-readerDone }()
	response, err := t.handler.HandleCall(ctx, request)
	if err != nil && ctx.Err() != nil {
		return nil // the outcome is unknown, which the caller infers from the missing response
	}
	s.conn.SetWriteDeadline(t.writeDeadline(len(response)))
	if err == nil && len(response) > MaxMessageBytes {
		err = fmt.Errorf("response has %d bytes, the limit is %d", len(response), MaxMessageBytes)
	}
	if err != nil {
		return s.write(kindRejected, reasonText(err))
	}
	return s.write(kindAccepted, response)
}
