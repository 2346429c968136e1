package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// load describes a closed-loop workload: each connection sends one request at a time.
type load struct {
	http        bool // HTTP batches if true, RESP pipelines otherwise
	connections int
	adds        int // per request
}

func parseLoad(text string) (load, error) {
	sizes, overHTTP := strings.CutPrefix(text, "http")
	l := load{http: overHTTP}
	if _, err := fmt.Sscanf(sizes, "%dx%d", &l.connections, &l.adds); err != nil || l.connections < 1 || l.adds < 1 {
		return l, fmt.Errorf("load %q: want connections x adds, like 50x16 or http8x1000", text)
	}
	return l, nil
}

func (l load) String() string {
	s := fmt.Sprintf("%dx%d", l.connections, l.adds)
	if l.http {
		return "http" + s
	}
	return s
}

// tally counts acknowledged adds.
type tally struct {
	adds    atomic.Int64
	samples *samples // nil disables sampling
}

// request is a pre-encoded request. Only its request IDs are rewritten before each send.
type request struct {
	data      []byte
	counters  []int // counter index of each add
	idOffsets []int // offset of each add's request ID in data
}

const idLength = 36 // a UUID in text form

// requestsPerConnection is the number of pre-encoded requests that a connection cycles through.
const requestsPerConnection = 32

// run sends requests until ctx is done.
func (l load) run(ctx context.Context, b *bench, withIDs bool, t *tally) error {
	addr := b.node.RESP
	if l.http {
		addr = b.node.HTTP
	}
	group, ctx := errgroup.WithContext(ctx)
	for worker := range l.connections {
		group.Go(func() error {
			conn, err := net.Dial("tcp", addr)
			if err != nil {
				return err
			}
			defer conn.Close()
			rng := rand.New(rand.NewPCG(uint64(time.Now().UnixNano()), uint64(worker)))
			requests := make([]request, requestsPerConnection)
			for i := range requests {
				requests[i] = l.build(rng, b.counters, withIDs)
			}

			in := bufio.NewReaderSize(conn, 256<<10)
			valueBuf := make([]int64, l.adds)
			for n := 0; ctx.Err() == nil; n++ {
				req := &requests[n%len(requests)]
				req.refreshIDs(rng)
				if _, err := conn.Write(req.data); err != nil {
					return err
				}
				var values []int64
				if t.samples.due() {
					values = valueBuf
				}
				if err := l.readResponse(in, values); err != nil {
					return err
				}
				t.adds.Add(int64(l.adds))
				if values != nil {
					t.samples.take(req, values)
				}
			}
			return nil
		})
	}
	return group.Wait()
}

// build encodes a request of adds to random counters.
func (l load) build(rng *rand.Rand, counters int, withIDs bool) request {
	var req request
	id := strings.Repeat("0", idLength)
	for i := range l.adds {
		counter := rng.IntN(counters)
		req.counters = append(req.counters, counter)
		// Encode the text before the request ID, a placeholder for the ID, and the text after it.
		switch {
		case l.http && withIDs:
			req.data = append(req.data, `,{"op":"add","key":"`...)
		case l.http:
			req.data = append(req.data, `,{"op":"add"`...)
		case withIDs:
			req.data = append(req.data, "*4\r\n$10\r\nQUIPU.ONCE\r\n$36\r\n"...)
		default:
			req.data = append(req.data, "*2\r\n"...)
		}
		if withIDs {
			req.idOffsets = append(req.idOffsets, len(req.data))
			req.data = append(req.data, id...)
		}
		switch {
		case l.http && withIDs:
			req.data = fmt.Appendf(req.data, `","name":"%s"}`, counterName(counter))
		case l.http:
			req.data = fmt.Appendf(req.data, `,"name":"%s"}`, counterName(counter))
		case withIDs:
			req.data = fmt.Appendf(req.data, "\r\n$4\r\nINCR\r\n$16\r\n%s\r\n", counterName(counter))
		default:
			req.data = fmt.Appendf(req.data, "$4\r\nINCR\r\n$16\r\n%s\r\n", counterName(counter))
		}
		if i == 0 && l.http {
			req.data[0] = '[' // replaces the leading comma
		}
	}
	if l.http {
		req.data = append(req.data, ']')
		const format = "POST /v1/batch HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n"
		head := fmt.Sprintf(format, len(req.data))
		req.data = append([]byte(head), req.data...)
		for i := range req.idOffsets {
			req.idOffsets[i] += len(head)
		}
	}
	return req
}

func counterName(n int) string { return fmt.Sprintf("cnt:%012d", n) }

// refreshIDs gives every add a new UUIDv7. It writes in place because the load generator competes with
// the node for CPU.
func (req *request) refreshIDs(rng *rand.Rand) {
	now := uint64(time.Now().UnixMilli())
	for _, offset := range req.idOffsets {
		// RFC 9562: 48 bits of Unix milliseconds, the version, 12 random bits, the variant, 62 random bits.
		const version, variant = 7, 0b10
		var b [16]byte
		binary.BigEndian.PutUint64(b[:8], now<<16|version<<12|rng.Uint64()&0xfff)
		binary.BigEndian.PutUint64(b[8:], variant<<62|rng.Uint64()>>2)

		text := req.data[offset : offset+idLength]
		hex.Encode(text, b[:4])
		hex.Encode(text[9:], b[4:6])
		hex.Encode(text[14:], b[6:8])
		hex.Encode(text[19:], b[8:10])
		hex.Encode(text[24:], b[10:])
		text[8], text[13], text[18], text[23] = '-', '-', '-', '-'
	}
}

// readResponse reads the response to one request. If values is not nil, it receives the counter
// values.
func (l load) readResponse(in *bufio.Reader, values []int64) error {
	if l.http {
		return l.readHTTPResponse(in, values)
	}
	for i := range l.adds {
		line, err := in.ReadSlice('\n')
		if err != nil {
			return err
		}
		if line[0] != ':' {
			return fmt.Errorf("unexpected reply %q", line)
		}
		if values != nil {
			if values[i], err = strconv.ParseInt(string(line[1:len(line)-2]), 10, 64); err != nil {
				return err
			}
		}
	}
	return nil
}

func (l load) readHTTPResponse(in *bufio.Reader, values []int64) error {
	r, err := http.ReadResponse(in, nil)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if r.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(r.Body)
		return fmt.Errorf("status %d: %.200s", r.StatusCode, text)
	}
	if values == nil {
		_, err := io.Copy(io.Discard, r.Body)
		return err
	}
	var results []struct {
		Outcome string
		Value   int64
	}
	if err := json.NewDecoder(r.Body).Decode(&results); err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, r.Body)
	for i := range values {
		if results[i].Outcome != "applied" {
			return fmt.Errorf("add %d: %s", i, results[i].Outcome)
		}
		values[i] = results[i].Value
	}
	return err
}
