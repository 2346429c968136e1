// Package client is the Go client for Quipu. Its calls are synchronous and safe for concurrent use.
//
// Every write has one of three outcomes:
//
//   - Applied: the error is nil, and the write is durable.
//   - Not applied: the error is a [*quipu.Error] with outcome [quipu.NotApplied]. The write had no
//     effect, and it is safe to send again.
//   - Unknown: the error matches [quipu.ErrUnknown]. The write may have been applied, and a retry is
//     safe only with the same request ID.
//
// By default, the client gives every write a request ID and retries temporary failures with that ID,
// trying each server in turn, until Config.Timeout expires. These retries never apply a write twice.
// Each call generates a new ID, so an application that retries a call itself must supply the ID: see
// [Client.NewID].
//
// If the servers require a token or TLS, set Config.Token and Config.TLS. A rejected token is never
// retried, and the error matches [quipu.ErrUnauthenticated] or [quipu.ErrForbidden]. If an earlier
// attempt of the same call may have been applied, the error also matches [quipu.ErrUnknown], and the
// outcome is unknown.
//
// A counter may have a fraction (see [quipu.Decimal]). The methods that return an int64, such as
// [Client.Add], then fail with [quipu.ErrNotInteger] and change nothing. Each has a variant, such as
// [Client.AddDecimal], that works on any counter.
//
// To count without waiting for a server, use a [Buffer]. Its increments are not durable until they are flushed.
//
// Common operations are methods of [Client]. For hash fields, bounds, expiry, preconditions and explicit
// request IDs, pass a [store.Op] to [Client.Do], [Client.Batch] or [Client.Atomic].
package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

const (
	// DefaultServer is the server used if Config.Servers is empty.
	DefaultServer = "http://127.0.0.1:8080"
	// MaxBatchOps is the maximum number of operations in a batch.
	MaxBatchOps = 10_000

	// AddItems limits each batch to about itemBatchBytes so that it fits in a 4 MiB log entry.
	// itemOverhead estimates the encoded size of an operation, excluding its strings.
	itemBatchBytes = 3 << 20
	itemOverhead   = 128

	defaultTimeout        = 30 * time.Second
	defaultAttemptTimeout = 7 * time.Second // longer than the server's default deadline of 5s
)

// ErrNoServer is wrapped by the error of a call that could not connect to a server. That includes a
// failed TLS handshake.
var ErrNoServer = errors.New("no server")

// Config configures a Client. The zero value is valid.
type Config struct {
	// Servers lists the nodes of one cluster (default [DefaultServer]). Each address is an http or
	// https base URL, or host:port, which implies http unless TLS is set. The client uses one server
	// until it fails, then switches to the next.
	Servers []string
	// Token is the access token, if the servers require one. It is sent only to Servers: the client
	// follows no redirects, and uses a proxy from the environment only for https. Over http, the token
	// is not encrypted.
	Token string
	// TLS configures https, for example to trust a private CA. If it is set, http URLs are rejected.
	// If it is nil, https URLs are verified against the system's CAs.
	TLS *tls.Config
	// Tenant is used for operations that do not specify one (default [quipu.DefaultTenant]).
	Tenant string
	// HTTPClient, if not nil, replaces the default HTTP client. It cannot be combined with TLS.
	HTTPClient *http.Client
	// Timeout limits a call, including all retries (default 30s). After a timeout, the error reports
	// whether the outcome is unknown or not applied.
	Timeout time.Duration
	// AttemptTimeout limits one HTTP request (default 7s). It should be longer than the server's
	// deadline, so that the server has time to report the outcome.
	AttemptTimeout time.Duration
	// FailFast makes a call fail as soon as a connection attempt to every server has failed, instead
	// of retrying until Timeout.
	FailFast bool
	// NoIDs disables automatic request IDs. If the response to a write without an ID is lost, the
	// client reports an unknown outcome instead of retrying.
	NoIDs bool
	// OnRetry, if not nil, is called before each retry with the error of the previous attempt. It may
	// be called concurrently.
	OnRetry func(error)
	// Now is the clock used to generate request IDs (default time.Now).
	Now func() time.Time
}

// Client is a client for one Quipu cluster. It is safe for concurrent use.
type Client struct {
	config  Config
	servers []string
	http    *http.Client
	ids     *store.IDSource
	current *atomic.Uint32 // index of the server in use, modulo len(servers); shared with derived clients
	stale   bool           // allow stale reads, up to maxAge old
	maxAge  time.Duration
	hidden  bool // see WithHidden
	// authorization is the Authorization header, or nil. It is a pointer, and config.Token is cleared,
	// so that printing a Client does not reveal the token.
	authorization *string
}

// New returns a client without connecting to a server. If the configuration is invalid, the error
// matches [quipu.ErrInvalid].
func New(config Config) (*Client, error) {
	if err := config.validateSecurity(); err != nil {
		return nil, err
	}
	c := &Client{config: config, http: newHTTPClient(&config), ids: store.NewIDSource(config.Now), current: new(atomic.Uint32)}
	if config.Token != "" {
		c.authorization, c.config.Token = new("Bearer "+config.Token), ""
	}
	c.config.Tenant = cmp.Or(config.Tenant, quipu.DefaultTenant)
	c.config.Timeout = cmp.Or(max(config.Timeout, 0), defaultTimeout)
	c.config.AttemptTimeout = cmp.Or(max(config.AttemptTimeout, 0), defaultAttemptTimeout)
	if err := quipu.ValidateTenant(c.config.Tenant); err != nil {
		return nil, err
	}
	servers := config.Servers
	if len(servers) == 0 {
		servers = []string{strings.TrimPrefix(DefaultServer, "http://")}
	}
	for _, s := range servers {
		base, err := baseURL(s, config.TLS != nil)
		if err != nil {
			return nil, err
		}
		c.servers = append(c.servers, base)
	}
	return c, nil
}

// baseURL converts an element of Config.Servers to a URL without a trailing slash.
func baseURL(address string, requireTLS bool) (string, error) {
	if strings.Contains(address, "@") { // omit the address, because it may include a password
		return "", quipu.Invalid("server", "address must not contain a user name or password: pass the token separately")
	}
	invalid := func(reason string) (string, error) {
		return "", quipu.Invalid("server", "address %q %s: use host:port or a URL such as %s", address, reason, DefaultServer)
	}
	base, hasScheme := address, strings.Contains(address, "://")
	if !hasScheme && requireTLS {
		base = "https://" + address
	} else if !hasScheme {
		base = "http://" + address
	}
	u, err := url.Parse(base)
	switch {
	case err != nil:
		return invalid("is malformed")
	case u.Scheme != "http" && u.Scheme != "https":
		return invalid("has an unsupported scheme")
	case u.Scheme == "http" && requireTLS:
		return "", quipu.Invalid("server", "address %q is not encrypted, but TLS is configured: use https or remove the TLS settings", address)
	case u.Host == "":
		return invalid("has no host")
	case strings.ContainsAny(address, "?#"):
		return invalid("has a query or fragment")
	}
	if !hasScheme || u.Port() != "" {
		_, port, _ := net.SplitHostPort(u.Host) // port is empty on error
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
			return invalid("has no valid port")
		}
	}
	return strings.TrimRight(base, "/"), nil
}

// Servers returns the servers' base URLs in the configured order. The caller must not modify the
// slice.
func (c *Client) Servers() []string { return c.servers }

// Tenant returns the tenant used for operations that do not specify one.
func (c *Client) Tenant() string { return c.config.Tenant }

// WithTenant returns a client for another tenant that shares c's connections.
func (c *Client) WithTenant(tenant string) (*Client, error) {
	if err := quipu.ValidateTenant(tenant); err != nil {
		return nil, err
	}
	d := *c
	d.config.Tenant = tenant
	return &d, nil
}

// WithStale returns a client that allows stale reads and shares c's connections. A node serves a stale
// read from its local state, which is faster and works during a network partition. This applies to
// Get, Count, listings, and non-atomic batches that contain only gets.
//
// The results include every write acknowledged more than maxAge+D ago, where D is the time that the
// leader's last message took to reach the node. If a node reports an age above maxAge, the client
// tries the next server. Nodes round the age up to whole seconds, and a healthy node may report 2s, so
// maxAge should be at least that.
func (c *Client) WithStale(maxAge time.Duration) *Client {
	d := *c
	d.stale, d.maxAge = true, maxAge
	return &d
}

// WithHidden returns a client that can use hidden names and shares c's connections. Hidden names start with the
// byte 0x01, and hold usage history, quotas and deduplication records. The client's
// operations, [Client.Items] and [Client.Fields] accept both visible and hidden names. [Client.List], [Client.Counters],
// [Client.Sets] and [Client.Hashes] return only the hidden names. Any other client rejects hidden names as invalid.
//
// It is meant for tools that import or migrate data. The format of hidden records may change, and writing them can
// corrupt a tenant's usage history, quotas and deduplication.
func (c *Client) WithHidden() *Client {
	d := *c
	d.hidden = true
	return &d
}

// NewID returns a new request ID. Use it to retry a write across several calls, for example after the
// application restarts. Save it with [store.RequestID.String], and load it with [store.ParseRequestID].
func (c *Client) NewID() store.RequestID { return c.ids.Next() }

// CloseIdle closes the connections that are not in use.
func (c *Client) CloseIdle() { c.http.CloseIdleConnections() }

// Add adds delta to a counter and returns the new value. A new counter starts at 0. If the counter has a
// fraction, Add changes nothing and returns [quipu.ErrNotInteger].
func (c *Client) Add(ctx context.Context, name string, delta int64) (int64, error) {
	r, err := c.Do(ctx, store.Op{Kind: store.KindAdd, Name: name, Value: quipu.Int(delta), IntegerOnly: true})
	return toInteger(r.Value, err)
}

// AddDecimal is like [Client.Add] for any counter.
func (c *Client) AddDecimal(ctx context.Context, name string, delta quipu.Decimal) (quipu.Decimal, error) {
	r, err := c.Do(ctx, store.Op{Kind: store.KindAdd, Name: name, Value: delta})
	return r.Value, err
}

// Set sets a counter to value, creating the counter if necessary.
func (c *Client) Set(ctx context.Context, name string, value int64) error {
	return c.SetDecimal(ctx, name, quipu.Int(value))
}

// SetDecimal is like [Client.Set] for a value that may have a fraction.
func (c *Client) SetDecimal(ctx context.Context, name string, value quipu.Decimal) error {
	_, err := c.Do(ctx, store.Op{Kind: store.KindSet, Name: name, Value: value})
	return err
}

// Reset sets a counter to 0 and returns its previous value. If the counter has a fraction, Reset changes
// nothing and returns [quipu.ErrNotInteger].
func (c *Client) Reset(ctx context.Context, name string) (int64, error) {
	r, err := c.Do(ctx, store.Op{Kind: store.KindReset, Name: name, IntegerOnly: true})
	return toInteger(r.Old, err)
}

// ResetDecimal is like [Client.Reset] for any counter.
func (c *Client) ResetDecimal(ctx context.Context, name string) (quipu.Decimal, error) {
	r, err := c.Do(ctx, store.Op{Kind: store.KindReset, Name: name})
	return r.Old, err
}

// Delete deletes a counter, item set or hash and returns its last value or size. It returns 0 if the
// name does not exist. If the counter has a fraction, Delete changes nothing and returns [quipu.ErrNotInteger].
func (c *Client) Delete(ctx context.Context, name string) (int64, error) {
	r, err := c.Do(ctx, store.Op{Kind: store.KindDelete, Name: name, IntegerOnly: true})
	return toInteger(r.Old, err)
}

// DeleteDecimal is like [Client.Delete] for any name.
func (c *Client) DeleteDecimal(ctx context.Context, name string) (quipu.Decimal, error) {
	r, err := c.Do(ctx, store.Op{Kind: store.KindDelete, Name: name})
	return r.Old, err
}

// Get returns a counter's value, or 0 if the counter does not exist. If the counter has a fraction, Get
// returns [quipu.ErrNotInteger].
func (c *Client) Get(ctx context.Context, name string) (int64, error) {
	return toInteger(c.GetDecimal(ctx, name))
}

// GetDecimal is like [Client.Get] for any counter.
func (c *Client) GetDecimal(ctx context.Context, name string) (quipu.Decimal, error) {
	r, err := c.Do(ctx, store.Op{Kind: store.KindGet, Name: name})
	return r.Value, err
}

// toInteger converts the result of a call. It returns 0 and an error rather than drop a fraction.
func toInteger(d quipu.Decimal, err error) (int64, error) {
	n, fractionErr := d.Int64()
	if err != nil {
		return n, err
	}
	return n, fractionErr
}

// AddItems adds items to a set and returns how many were new. It splits large inputs into several
// batches. After an error, some items may have been added; adding them again is harmless.
func (c *Client) AddItems(ctx context.Context, set string, items ...string) (int, error) {
	return c.updateItems(ctx, store.KindAddItem, set, items)
}

// RemoveItems removes items from a set and returns how many were present. It splits large inputs
// into several batches. After an error, some items may have been removed.
func (c *Client) RemoveItems(ctx context.Context, set string, items ...string) (int, error) {
	return c.updateItems(ctx, store.KindRemoveItem, set, items)
}

// updateItems applies one operation of the given kind per item, and returns how many changed the set.
// An error that follows a change has an unknown outcome.
func (c *Client) updateItems(ctx context.Context, kind store.Kind, set string, items []string) (changed int, err error) {
	defer func() {
		if err != nil && changed > 0 && !errors.Is(err, quipu.ErrUnknown) {
			err = &quipu.Error{Code: quipu.CodeUnknown, Message: "some items were updated, but the rest failed", Cause: err}
		}
	}()
	ops := make([]store.Op, 0, min(len(items), MaxBatchOps))
	for len(items) > 0 {
		n := 0 // number of items that fit in the next batch
		for size := 0; n < min(len(items), MaxBatchOps) && size < itemBatchBytes; n++ {
			size += itemOverhead + len(c.config.Tenant) + len(set) + len(items[n])
		}
		ops = ops[:0]
		for _, item := range items[:n] {
			ops = append(ops, store.Op{Kind: kind, Name: set, Member: item})
		}
		results, err := c.Batch(ctx, ops)
		if err != nil {
			return changed, err
		}
		for i := range results {
			if results[i].Changed {
				changed++
			}
		}
		for i := range results {
			// An unknown outcome takes priority over other errors.
			if e := results[i].Err(); e != nil && (err == nil || results[i].Code == quipu.CodeUnknown) {
				err = e
			}
		}
		if err != nil {
			return changed, err
		}
		items = items[n:]
	}
	return changed, nil
}

// Count returns the number of items in a set, or 0 if the set does not exist.
func (c *Client) Count(ctx context.Context, set string) (int64, error) {
	var response struct {
		Count int64 `json:"count"`
	}
	err := c.getJSON(ctx, c.tenantPath("sets", set, "count"), c.readQuery(), &response)
	return response.Count, err
}

// DeleteTenant deletes all data of the client's tenant, including hidden names. The request ID, usually
// from [Client.NewID], keeps a retry from deleting data written after the first attempt. It must
// not be zero.
func (c *Client) DeleteTenant(ctx context.Context, id store.RequestID) error {
	if id.IsZero() {
		return quipu.Invalid("key", "is required to delete a tenant")
	}
	return c.send(ctx, &request{method: http.MethodDelete, path: c.tenantPath(), key: id.String(), idempotent: true,
		handleResponse: expectOK})
}

// Ready returns nil once a server reports that it is ready. It retries like any other call.
func (c *Client) Ready(ctx context.Context) error {
	return c.getJSON(ctx, "/readyz", nil, nil)
}

// tenantPath returns /v1/tenants/<tenant>/<parts…>, escaped.
func (c *Client) tenantPath(parts ...string) string {
	path := "/v1/tenants/" + escape(c.config.Tenant)
	for _, p := range parts {
		path += "/" + escape(p)
	}
	return path
}

// escape is like url.PathEscape, but also escapes "." and "..", which servers and proxies would
// resolve as relative path segments.
func escape(s string) string {
	if s == "." || s == ".." {
		return strings.ReplaceAll(s, ".", "%2E")
	}
	return url.PathEscape(s)
}
