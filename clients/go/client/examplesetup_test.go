package client_test

import (
	"context"
	"errors"
	"log"
	"net/http"
	"os"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/internal/node"
)

// startNode starts an in-process node with a temporary data directory and returns its HTTP address.
func startNode() (address string, stop func()) {
	dir, err := os.MkdirTemp("", "quipu-example-")
	if err != nil {
		log.Fatal(err)
	}
	ctx := context.Background()
	n, err := node.New(ctx, node.Config{
		NodeName: "example", DataDir: dir, HTTPAddr: "127.0.0.1:0", RESPAddr: "127.0.0.1:0", SegmentBytes: 1 << 20,
	})
	if err != nil {
		log.Fatal(err)
	}
	if err := n.Start(ctx); err != nil {
		log.Fatal(err)
	}
	return n.HTTPAddr(), func() {
		if err := errors.Join(n.Stop(ctx), os.RemoveAll(dir)); err != nil {
			log.Fatal(err)
		}
	}
}

// exampleClient starts a node and returns a client for it.
func exampleClient() (c *client.Client, stop func()) {
	address, stop := startNode()
	c, err := client.New(client.Config{Servers: []string{address}, HTTPClient: &http.Client{Transport: lossyTransport{}}})
	if err != nil {
		log.Fatal(err)
	}
	return c, stop
}

type loseResponseKey struct{}

// loseResponse returns a context that makes an exampleClient lose the response to one request and
// give up without retrying.
func loseResponse(ctx context.Context) context.Context {
	ctx, cancel := context.WithCancel(ctx)
	return context.WithValue(ctx, loseResponseKey{}, cancel)
}

// lossyTransport discards the response to a request whose context comes from loseResponse.
type lossyTransport struct{}

func (lossyTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := http.DefaultTransport.RoundTrip(req)
	if cancel, ok := req.Context().Value(loseResponseKey{}).(context.CancelFunc); ok && err == nil {
		resp.Body.Close()
		cancel()
		return nil, context.Canceled
	}
	return resp, err
}
