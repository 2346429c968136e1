package harness

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"net/http"
	"time"
	"uuid"

	"github.com/quipudb/quipu/internal/tool/loadgen"
)

// Writes describes the requests of a load. Its methods RESP and HTTP are values for [Load.Connect]. They
// encode requests by hand, because the load generator competes with the servers for CPU time.
type Writes struct {
	Target Target
	Tenant *Tenant
	// Batch is the number of writes per pipeline or HTTP batch. Zero means 1.
	Batch int
	// ID returns the next event ID, request ID or item.
	ID func() string
	// Name returns the index of the next name. If it is nil, the names are random.
	Name func() int
	// Step is the step of the quotas. If it is empty, they are yearly.
	Step string
}

// UUIDv7 returns a UUID that begins with the current time (RFC 9562).
func UUIDv7() string { return uuid.NewV7().String() }

// UUIDv7At is like UUIDv7, for a server whose clock shows t.
func UUIDv7At(t time.Time) string {
	id := uuid.NewV7()
	millis := binary.BigEndian.AppendUint64(nil, uint64(t.UnixMilli()))
	copy(id[:6], millis[2:])
	return id.String()
}

// UUIDv4 returns a random UUID.
func UUIDv4() string { return uuid.NewV4().String() }

// Client returns a client that picks names, calls send with them, and records the outcome.
func (w Writes) Client(closeConn func(), send func(names []int) (applied, rejected int, err error)) Client {
	names := make([]int, max(w.Batch, 1))
	if w.Name == nil {
		w.Name = w.Tenant.Random
	}
	return Client{Close: closeConn, Send: func() (int, error) {
		for i := range names {
			names[i] = w.Name()
		}
		applied, rejected, err := send(names)
		w.Tenant.Record(names, applied, rejected)
		return applied, err
	}}
}

// RESP returns a client that sends pipelines of adds.
func (w Writes) RESP(int) Client {
	return w.Pipelines(func(conn *loadgen.RESPConn, key string) { conn.Queue("QUIPU.ONCE", w.ID(), "INCR", key) })
}

// Pipelines returns a client of the Redis protocol. queue adds the command for one write, whose reply is an integer.
func (w Writes) Pipelines(queue func(conn *loadgen.RESPConn, key string)) Client {
	ctx := context.Background()
	config := &loadgen.Config{
		RESPAddr: w.Target.RESP, RESPTLS: w.Target.TLS(), Token: w.Target.Token, Tenant: w.Tenant.Name,
	}
	conn := Must(loadgen.DialRESP(ctx, config))
	return w.Client(conn.Close, func(names []int) (applied, rejected int, err error) {
		for _, name := range names {
			queue(conn, w.Tenant.Key(name))
		}
		return conn.Flush(ctx)
	})
}

// HTTP returns a client that sends one HTTP request for each batch. It repeats a failed request with the same
// IDs. If the server rejects a write within a batch for good, verification reports it as missing.
func (w Writes) HTTP(int) Client { return w.HTTPOn(w.Target.DialHTTP()) }

// HTTPOn is like HTTP, but uses conn instead of the target. Clients that take turns may share conn.
func (w Writes) HTTPOn(conn *HTTPConn) Client { return w.httpClient(conn, w.Tenant.Kind) }

// SeparateHTTP is like HTTP for BilledConsumes, but sends the consumes of a batch first, and then its events.
func (w Writes) SeparateHTTP(int) Client { return w.httpClient(w.Target.DialHTTP(), Consumes, Events) }

// httpClient returns a client that sends one request of each kind for each batch.
func (w Writes) httpClient(conn *HTTPConn, kinds ...Kind) Client {
	var body []byte
	return w.Client(conn.Close, func(names []int) (applied, rejected int, err error) {
		for _, kind := range kinds {
			var path string
			var header []string
			if len(names) == 1 && kind != Events && kind != Items { // those have only a batch route
				id := w.ID()
				path, body = w.encodeSingle(body[:0], kind, w.Tenant.Key(names[0]), id)
				header = []string{"Idempotency-Key", id}
			} else {
				path, body = w.encodeBatch(body[:0], kind, names)
			}
			WaitFor(func() error {
				response, err := conn.Do(http.MethodPost, path, body, header...)
				if bytes.Contains(response, []byte(`"retryable":true`)) {
					return fmt.Errorf("POST %s: a part of the batch failed: %.300s", path, response)
				}
				return err
			})
		}
		return len(names), 0, nil
	})
}

func (w Writes) encodeSingle(dst []byte, kind Kind, key, id string) (path string, body []byte) {
	path = "/v1/tenants/" + w.Tenant.Name
	if kind == Adds {
		return path + "/counters/" + key + "/add", append(dst, `{"delta":1}`...)
	}
	return path + "/consume", w.appendConsume(dst, kind, key, id)
}

func (w Writes) encodeBatch(dst []byte, kind Kind, names []int) (path string, body []byte) {
	var prefix, suffix string
	switch kind {
	case Adds:
		path, prefix, suffix = "/v1/batch", "[", "]"
	case Items:
		path, prefix, suffix = "/items", "[", "]"
	case Events:
		path, prefix, suffix = "/v1/tenants/"+w.Tenant.Name+"/events", `{"events":[`, "]}"
	case Consumes, BilledConsumes:
		path, prefix, suffix = "/v1/tenants/"+w.Tenant.Name+"/quota-batch", `{"requests":[`, "]}"
	}
	dst = append(dst, prefix...)
	for _, name := range names {
		dst = append(w.appendElement(dst, kind, w.Tenant.Key(name), w.ID()), ',')
	}
	return path, append(dst[:len(dst)-1], suffix...)
}

func (w Writes) appendElement(dst []byte, kind Kind, key, id string) []byte {
	switch kind {
	case Events:
		return appendEvent(dst, key, id)
	case Items:
		return appendAll(dst, `{"id":"`, id, `","tenant":"`, key, `"}`)
	case Consumes, BilledConsumes:
		dst = appendAll(dst, `{"id":"`, id, `","consume":`)
		return append(w.appendConsume(dst, kind, key, id), '}')
	default:
		return appendAll(dst, `{"op":"add","tenant":"`, w.Tenant.Name, `","name":"`, key, `","id":"`, id, `"}`)
	}
}

func (w Writes) appendConsume(dst []byte, kind Kind, key, id string) []byte {
	dst = appendAll(dst, `{"quotas":[{"name":"`, key, `","step":"`, cmp.Or(w.Step, "year"), `","limit":`+QuotaLimit+`}]`)
	if kind == BilledConsumes {
		dst = append(dst, `,"events":[`...)
		dst = append(appendEvent(dst, key, id), ']')
	}
	return append(dst, '}')
}

func appendEvent(dst []byte, key, id string) []byte {
	return appendAll(dst, `{"name":"`, EventName, `","subject":"`, key, `","id":"`, id, `"}`)
}

func appendAll(dst []byte, parts ...string) []byte {
	for _, part := range parts {
		dst = append(dst, part...)
	}
	return dst
}
