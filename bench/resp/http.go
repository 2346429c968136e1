package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/bench/internal/measure"
	"github.com/quipudb/quipu/internal/tool/loadgen"
)

func (c *config) httpLivez(ctx context.Context, s *server, l load) (result, error) {
	return c.sendHTTP(ctx, s, l, func(dst []byte) []byte {
		return append(dst, "GET /livez HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"...)
	})
}

// postHeader is the rest of a POST request after its path, up to the body. Its argument is the length of the body.
const postHeader = " HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n"

func (c *config) httpAdd(ctx context.Context, s *server, l load) (result, error) {
	const body = `{"delta":1}`
	return c.sendHTTP(ctx, s, l, func(dst []byte) []byte {
		return fmt.Appendf(dst, "POST /v1/tenants/default/counters/counter:%012d/add"+postHeader+body, rand.IntN(c.keys), len(body))
	})
}

func (c *config) httpItems(ctx context.Context, s *server, l load) (result, error) {
	const body = `[{"id":"%020d","tenant":"default"}]`
	length := len(fmt.Sprintf(body, 0))
	return c.sendHTTP(ctx, s, l, func(dst []byte) []byte {
		return fmt.Appendf(dst, "POST /items"+postHeader+body, length, rand.Uint64())
	})
}

// sendHTTP sends one request at a time on each connection. It does not use net/http, whose client would take more CPU
// time than the server.
func (c *config) sendHTTP(ctx context.Context, s *server, l load, appendRequest func([]byte) []byte) (result, error) {
	if l.pipeline != 1 || s.token != "" || s.tls != nil {
		return result{}, errors.New("only http-batch supports batches, tokens and TLS")
	}
	var (
		requests  atomic.Int64
		latencies measure.Latencies
	)
	group, ctx := errgroup.WithContext(ctx)
	start := time.Now()
	for range l.connections {
		group.Go(func() error {
			conn, err := net.Dial("tcp", s.http)
			if err != nil {
				return err
			}
			defer conn.Close()
			conn.SetDeadline(start.Add(c.duration + time.Minute))
			in := bufio.NewReader(conn)
			var request []byte
			for sent := time.Now(); sent.Sub(start) < c.duration && ctx.Err() == nil; sent = time.Now() {
				request = appendRequest(request[:0])
				if _, err := conn.Write(request); err != nil {
					return err
				}
				if err := skipResponse(in); err != nil {
					return err
				}
				latencies.Add(time.Since(sent))
				requests.Add(1)
			}
			return nil
		})
	}
	err := group.Wait()
	return result{
		Requests: int(requests.Load()), PerSecond: float64(requests.Load()) / time.Since(start).Seconds(),
		P50Ms: latencies.PercentileMs(50), P99Ms: latencies.PercentileMs(99), MaxMs: latencies.PercentileMs(100),
	}, err
}

// skipResponse reads a response, which must have the status 200 and a Content-Length header.
func skipResponse(in *bufio.Reader) error {
	line, err := in.ReadSlice('\n')
	if err == nil && !bytes.HasPrefix(line, []byte("HTTP/1.1 200 ")) {
		return fmt.Errorf("unexpected status line %q", line)
	}
	length := 0
	for err == nil && len(line) > len("\r\n") {
		line, err = in.ReadSlice('\n')
		if value, ok := bytes.CutPrefix(line, []byte("Content-Length:")); ok && err == nil {
			length, err = strconv.Atoi(string(bytes.TrimSpace(value)))
		}
	}
	if err == nil {
		_, err = in.Discard(length)
	}
	return err
}

// httpBatch runs quipu bench.
func (c *config) httpBatch(ctx context.Context, s *server, l load) (result, error) {
	cmd := exec.CommandContext(ctx, c.quipu, "bench", "--json", "--server", s.http, "--token", s.token, "--tls-ca", s.certFile,
		"--rate", "0", "--duration", c.duration.String(), "--counters", strconv.Itoa(c.keys),
		"--connections", strconv.Itoa(l.connections), "--batch", strconv.Itoa(l.pipeline))
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	var report loadgen.Report
	if err := errors.Join(err, json.Unmarshal(out, &report)); err != nil {
		return result{}, fmt.Errorf("quipu bench: %w", err)
	}
	return result{
		Requests: int(report.Sent), PerSecond: report.PerSecond, P50Ms: report.P50Ms, P99Ms: report.P99Ms, MaxMs: report.MaxMs,
		Exact: report.Exact,
	}, nil
}
