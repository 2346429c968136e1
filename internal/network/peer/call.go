package peer

import (
	"context"
	"errors"
	"fmt"
	"time"
)

var (
	// ErrNotSent: the other node did not get the request. It can be sent again,
	// or to another node.
	ErrNotSent = errors.New("the request was not sent")
	// ErrNoAnswer: the request was sent and no answer came, so whether it took
	// effect is unknown.
	ErrNoAnswer = errors.New("no answer came")
)

// callTimeout bounds a call on both sides, whatever the context says.
const callTimeout = time.Minute

// AnswerError is the error with which the other node answered.
type AnswerError string

func (e AnswerError) Error() string { return string(e) }

// Call sends one request to the node at an address and returns its answer.
// Errors are ErrNotSent, ErrNoAnswer or an AnswerError. The request is bounded by
// MaxRequestBytes, the answer by MaxMessageBytes, the time by the context and a
// minute.
func (t *Transport) Call(ctx context.Context, addr string, request []byte) ([]byte, error) {
	return t.call(ctx, addr, request)
}

// Call is Transport.Call for programs that are no node.
func Call(ctx context.Context, cfg Config, addr string, request []byte) ([]byte, error) {
	s, err := cfg.complete()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotSent, err)
	}
	return s.call(ctx, addr, request)
}

func (s *settings) call(ctx context.Context, addr string, request []byte) ([]byte, error) {
	if len(request) > MaxRequestBytes {
		return nil, fmt.Errorf("%w: it has %d bytes, the limit is %d", ErrNotSent, len(request), MaxRequestBytes)
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	c, err := s.dial(ctx, addr)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotSent, because(ctx, err))
	}
	defer c.conn.Close()
	stop := context.AfterFunc(ctx, func() { c.conn.Close() })
	defer stop()
	// A frame of which a part is missing is never acted on.
	if err := c.write(kindRequest, request); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotSent, because(ctx, err))
	}
	c.noDeadline()
	kind, answer, err := c.in.next(MaxMessageBytes)
	if err != nil {
		return nil, fmt.Errorf("%w from %s: %w", ErrNoAnswer, addr, because(ctx, err))
	}
	switch kind {
	case kindAccepted:
		return answer, nil
	case kindBusy:
		return nil, fmt.Errorf("%w: %s answers too many others just now", ErrNotSent, addr)
	}
	return nil, AnswerError(answer)
}

// because prefers the reason why the context ended to what followed from it.
func because(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// answer answers one request.
func (t *Transport) answer(s *session, request []byte) error {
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
	s.noDeadline()
	// The caller sends nothing more: reading finds that it has gone.
	ctx, cancel := context.WithTimeout(t.ctx, callTimeout)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		defer cancel()
		s.in.next(0)
	}()
	defer func() { s.conn.Close(); <-watched }()
	reply, err := t.handler.Answer(ctx, request)
	if err != nil && ctx.Err() != nil {
		return nil // what became of it is unknown, which is what no answer means
	}
	s.conn.SetWriteDeadline(t.writeDeadline(len(reply)))
	if err == nil && len(reply) > MaxMessageBytes {
		err = fmt.Errorf("the answer has %d bytes, the limit is %d", len(reply), MaxMessageBytes)
	}
	if err != nil {
		return s.write(kindRefused, reasonText(err))
	}
	return s.write(kindAccepted, reply)
}
