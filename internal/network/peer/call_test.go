package peer

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"sync"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/poll"
)

func TestCall(t *testing.T) {
	for name, cfg := range authModes(t) {
		t.Run(name, func(t *testing.T) {
			n := listen(t, 1 /* id */, cfg)
			n.onCall = func(_ context.Context, request []byte) ([]byte, error) {
				switch {
				case string(request) == "fail":
					return nil, errors.New("handler failed")
				case string(request) == "largest":
					return bytes.Repeat([]byte{'x'}, MaxMessageBytes), nil
				case string(request) == "oversized":
					return make([]byte, MaxMessageBytes+1), nil
				}
				return append([]byte("echo "), request...), nil
			}
			n.serve()
			ctx := context.Background()
			call := func(request string) (string, error) {
				response, err := callFrom(ctx, cfg, n.Addr(), []byte(request))
				return string(response), err
			}
			for _, request := range []string{"ping", "", strings.Repeat("x", MaxRequestBytes)} {
				if response, err := call(request); err != nil || response != "echo "+request {
					t.Errorf("Call(%.10q): got %.20q, %v, want an echo", request, response, err)
				}
			}
			if _, err := call("fail"); !errors.Is(err, RemoteError("handler failed")) {
				t.Errorf("failing handler: got %v, want its error as a RemoteError", err)
			}
			if response, err := call("largest"); err != nil || len(response) != MaxMessageBytes {
				t.Errorf("largest response: got %d bytes, %v, want %d bytes", len(response), err, MaxMessageBytes)
			}
			var remoteErr RemoteError
			if _, err := call("oversized"); !errors.As(err, &remoteErr) {
				t.Errorf("oversized response: got %v, want a RemoteError", err)
			}
			if _, err := call(strings.Repeat("x", MaxRequestBytes+1)); !errors.Is(err, ErrNotSent) {
				t.Errorf("oversized request: got %v, want ErrNotSent", err)
			}
			if response, err := n.Call(ctx, n.Addr(), []byte("self")); err != nil || string(response) != "echo self" {
				t.Errorf("Transport.Call: got %q, %v, want an echo", response, err)
			}
		})
	}
}

// TestCallErrors checks that Call distinguishes a request that was not sent from a request whose
// outcome is unknown.
func TestCallErrors(t *testing.T) {
	n := listen(t, 1 /* id */, Config{})
	started, canceled := make(chan struct{}, maxCalls), make(chan struct{}, maxCalls)
	n.onCall = func(ctx context.Context, _ []byte) ([]byte, error) {
		started <- struct{}{}
		<-ctx.Done()
		canceled <- struct{}{}
		return nil, ctx.Err()
	}
	n.serve()

	t.Run("canceled", func(t *testing.T) {
		ctx, cancel := context.WithCancel(context.Background())
		go func() { <-started; cancel() }()
		_, err := callFrom(ctx, Config{}, n.Addr(), nil)
		if !errors.Is(err, ErrNoResponse) || !errors.Is(err, context.Canceled) {
			t.Errorf("canceled after sending: got %v, want ErrNoResponse and context.Canceled", err)
		}
		await(t, "the handler's context to be canceled", canceled)
		if _, err = callFrom(ctx, Config{}, n.Addr(), nil); !errors.Is(err, ErrNotSent) {
			t.Errorf("canceled before sending: got %v, want ErrNotSent", err)
		}
	})
	t.Run("call limit and close", func(t *testing.T) {
		poll.Until(t, "the canceled call to release its slot", func() bool {
			n.Transport.mu.Lock()
			defer n.Transport.mu.Unlock()
			return n.calls == 0
		})
		var calls sync.WaitGroup
		for range maxCalls {
			calls.Go(func() {
				if _, err := callFrom(context.Background(), Config{}, n.Addr(), nil); !errors.Is(err, ErrNoResponse) {
					t.Errorf("call in flight during Close: got %v, want ErrNoResponse", err)
				}
			})
			await(t, "a call", started)
		}
		_, err := callFrom(context.Background(), Config{}, n.Addr(), nil)
		if !errors.Is(err, ErrNotSent) || !strings.Contains(err.Error(), "too many") {
			t.Errorf("call over the limit: got %v, want ErrNotSent for too many calls", err)
		}
		n.Close()
		calls.Wait()
		if _, err := callFrom(context.Background(), Config{}, n.Addr(), nil); !errors.Is(err, ErrNotSent) {
			t.Errorf("call after Close: got %v, want ErrNotSent", err)
		}
	})
}

// BenchmarkCall measures an empty call, which is dominated by connecting and the TLS handshake.
func BenchmarkCall(b *testing.B) {
	n := listen(b, 1 /* id */, configWithSecret())
	n.onCall = func(context.Context, []byte) ([]byte, error) { return nil, nil }
	n.serve()
	for b.Loop() {
		if _, err := n.Call(b.Context(), n.Addr(), nil); err != nil {
			b.Fatal(err)
		}
	}
}

// callFrom makes one call from a new transport.
func callFrom(ctx context.Context, cfg Config, addr string, request []byte) ([]byte, error) {
	cfg.Listen = "127.0.0.1:0"
	t, err := Listen(context.Background(), cfg)
	if err != nil {
		return nil, err
	}
	defer t.Close()
	return t.Call(ctx, addr, request)
}
