package peer

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
)

func TestCall(t *testing.T) {
	for name, cfg := range securities(t) {
		t.Run(name, func(t *testing.T) {
			n := listen(t, 1, cfg)
			n.answer = func(_ context.Context, request []byte) ([]byte, error) {
				switch {
				case string(request) == "no":
					return nil, errors.New("not today")
				case string(request) == "much":
					return bytes.Repeat([]byte{'x'}, MaxMessageBytes), nil
				case string(request) == "too much":
					return make([]byte, MaxMessageBytes+1), nil
				}
				return append([]byte("you said "), request...), nil
			}
			n.serve()
			ctx := context.Background()
			call := func(request string) (string, error) {
				reply, err := Call(ctx, cfg, n.Addr(), []byte(request))
				return string(reply), err
			}
			for _, request := range []string{"yes", "", strings.Repeat("x", MaxRequestBytes)} {
				if reply, err := call(request); err != nil || reply != "you said "+request {
					t.Errorf("%.10q: %.20q, %v", request, reply, err)
				}
			}
			if _, err := call("no"); err != AnswerError("not today") {
				t.Errorf("error: %v", err)
			}
			if reply, err := call("much"); err != nil || len(reply) != MaxMessageBytes {
				t.Errorf("the largest answer: %d bytes, %v", len(reply), err)
			}
			var answer AnswerError
			if _, err := call("too much"); !errors.As(err, &answer) {
				t.Errorf("one above it: %v", err)
			}
			if _, err := call(strings.Repeat("x", MaxRequestBytes+1)); !errors.Is(err, ErrNotSent) {
				t.Errorf("one above the largest request: %v", err)
			}
			if reply, err := n.Call(ctx, n.Addr(), []byte("me")); err != nil || string(reply) != "you said me" {
				t.Errorf("a node's own call: %q, %v", reply, err)
			}
		})
	}
}

// TestCallFails tells a request that was not sent from one without an answer.
func TestCallFails(t *testing.T) {
	n := listen(t, 1, Config{})
	asked, ended := make(chan struct{}, maxCalls), make(chan struct{}, maxCalls)
	n.answer = func(ctx context.Context, _ []byte) ([]byte, error) {
		asked <- struct{}{}
		<-ctx.Done()
		ended <- struct{}{}
		return nil, ctx.Err()
	}
	n.serve()

	t.Run("cancelled", func(t *testing.T) {
		ctx, cancel := context.WithCancel(context.Background())
		go func() { <-asked; cancel() }()
		_, err := Call(ctx, Config{}, n.Addr(), nil)
		if !errors.Is(err, ErrNoAnswer) || !errors.Is(err, context.Canceled) {
			t.Errorf("sent and cancelled: %v", err)
		}
		next(t, "the end of the answer's context", ended)
		if _, err = Call(ctx, Config{}, n.Addr(), nil); !errors.Is(err, ErrNotSent) {
			t.Errorf("cancelled before: %v", err)
		}
	})
	t.Run("too many, then closed", func(t *testing.T) {
		var calls sync.WaitGroup
		for range maxCalls {
			calls.Go(func() {
				if _, err := Call(context.Background(), Config{}, n.Addr(), nil); !errors.Is(err, ErrNoAnswer) {
					t.Errorf("sent to a node that closes: %v", err)
				}
			})
		}
		for range maxCalls {
			next(t, "a call", asked)
		}
		if _, err := Call(context.Background(), Config{}, n.Addr(), nil); !errors.Is(err, ErrNotSent) || !strings.Contains(err.Error(), "too many") {
			t.Errorf("one call too many: %v", err)
		}
		n.Close()
		calls.Wait()
		if _, err := Call(context.Background(), Config{}, n.Addr(), nil); !errors.Is(err, ErrNotSent) {
			t.Errorf("to a closed node: %v", err)
		}
	})
}
