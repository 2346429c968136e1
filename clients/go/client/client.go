package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/clients/go/transport"
)

// DefaultServer is the server used if Config.Servers and QUIPU_SERVER are empty.
const DefaultServer = transport.DefaultServer

// Config configures a Client. The zero value is valid.
type Config struct {
	// Servers lists the nodes of one cluster. Each address is an http or https base URL, or host:port, which
	// implies http unless TLS is set. The client uses one server until it fails, then switches to the next.
	//
	// The default is the environment variable QUIPU_SERVER, with commas between addresses, or else [DefaultServer].
	Servers []string
	// Token is the access token, if the servers require one. It is sent only to Servers: the client
	// follows no redirects, and uses a proxy from the environment only for https. Over http, the token
	// is not encrypted.
	//
	// The default is the environment variable QUIPU_TOKEN, unless Servers has an address that its own default lacks.
	Token string
	// TLS configures https, for example to trust a private CA. If it is set, http URLs are rejected.
	// If it is nil, https URLs are verified against the system's CAs.
	TLS *tls.Config
	// Tenant is used for operations that do not specify one.
	//
	// The default is the environment variable QUIPU_TENANT, or else [quipu.DefaultTenant]. An empty variable is an
	// error, so that a mistake in a script cannot make the client count in another tenant.
	Tenant string
	// HTTPClient, if not nil, replaces the default HTTP client. It cannot be combined with TLS.
	// Its idle connections are closed when a request gets no response.
	HTTPClient *http.Client
	// Timeout limits a call, including all retries (default 30s). After a timeout, the error reports
	// whether the outcome is unknown or not applied.
	Timeout time.Duration
	// AttemptTimeout limits one HTTP request (default 7s). It should be longer than the server's
	// deadline, so that the server has time to report the outcome. With several servers, the first
	// attempt of a write that can be retried also gets at most half of the call's time.
	AttemptTimeout time.Duration
	// FailFast makes a call fail as soon as a connection attempt to every server has failed, instead
	// of retrying until Timeout.
	FailFast bool
	// NoIDs disables automatic request IDs for counters, item sets and hashes. If the response to a write without an ID
	// is lost, the client reports an unknown outcome instead of retrying.
	NoIDs bool
	// OnRetry, if not nil, is called before each retry with the error of the previous attempt. It may
	// be called concurrently.
	OnRetry func(error)
	// Now is the clock used to generate request IDs (default time.Now).
	Now func() time.Time
}

// useEnvironment sets the defaults of Servers, Token and Tenant.
func (c *Config) useEnvironment() error {
	defaults := strings.Split(cmp.Or(os.Getenv("QUIPU_SERVER"), strings.TrimPrefix(DefaultServer, "http://")), ",")
	for i := range defaults {
		defaults[i] = strings.TrimSpace(defaults[i])
	}
	if len(c.Servers) == 0 {
		c.Servers = defaults
	}
	isOther := func(server string) bool { return !slices.Contains(defaults, server) }
	if c.Token == "" && !slices.ContainsFunc(c.Servers, isOther) {
		c.Token = os.Getenv("QUIPU_TOKEN")
	}
	if tenant, ok := os.LookupEnv("QUIPU_TENANT"); ok && c.Tenant == "" {
		c.Tenant = tenant
		return quipu.ValidateText("QUIPU_TENANT", tenant)
	}
	return nil
}

// Client is a client for one Quipu cluster. It is safe for concurrent use.
type Client struct {
	transport *transport.Transport
	tenant    string
	noIDs     bool
	now       func() time.Time
	maxAge    *time.Duration // not nil if stale reads are allowed
}

// New returns a client without connecting to a server. If the configuration is invalid, the error
// matches [quipu.ErrInvalid].
func New(config Config) (*Client, error) {
	if err := config.useEnvironment(); err != nil {
		return nil, err
	}
	t, err := transport.New(transport.Config{
		Servers: config.Servers, Token: config.Token, TLS: config.TLS, HTTPClient: config.HTTPClient,
		Timeout: config.Timeout, AttemptTimeout: config.AttemptTimeout, FailFast: config.FailFast, OnRetry: config.OnRetry,
	})
	if err != nil {
		return nil, err
	}
	c := &Client{transport: t, noIDs: config.NoIDs, now: config.Now}
	if c.now == nil {
		c.now = time.Now
	}
	return c.WithTenant(cmp.Or(config.Tenant, quipu.DefaultTenant))
}

// Servers returns the servers' base URLs in the configured order. The caller must not modify the slice.
func (c *Client) Servers() []string { return c.transport.Servers() }

// Transport returns the client's transport, for routes that have no method in this package.
func (c *Client) Transport() *transport.Transport { return c.transport }

// WithTransport returns a client like c that uses t.
func (c *Client) WithTransport(t *transport.Transport) *Client {
	d := *c
	d.transport = t
	return &d
}

// Tenant returns the tenant used for operations that do not specify one.
func (c *Client) Tenant() string { return c.tenant }

// WithTenant returns a client for another tenant that shares c's connections.
func (c *Client) WithTenant(tenant string) (*Client, error) {
	if err := quipu.ValidateTenant(tenant); err != nil {
		return nil, err
	}
	d := *c
	d.tenant = tenant
	return &d, nil
}

// WithStale returns a client that allows stale reads and shares c's connections. A node serves a stale
// read from its local state, which is faster and works during a network partition. This applies to
// Get, Count, HasItem, listings, and non-atomic batches that only read and have no preconditions.
//
// The results include every write acknowledged more than maxAge+D ago, where D is the time that the
// leader's last message took to reach the node. If a node reports an age above maxAge, the client
// tries the next server. Nodes round the age up to whole seconds, and a healthy node may report 2s, so
// maxAge should be at least that.
func (c *Client) WithStale(maxAge time.Duration) *Client {
	d := *c
	d.maxAge = &maxAge
	return &d
}

// CloseIdle closes the connections that are not in use.
func (c *Client) CloseIdle() { c.transport.CloseIdle() }

// DeleteTenant deletes all data of the client's tenant, including its usage history and quotas. The
// request ID keeps a retry from deleting data written after the first attempt.
func (c *Client) DeleteTenant(ctx context.Context, options ...Option) error {
	id, err := c.writeID(options)
	if err != nil {
		return err
	}
	r := transport.Request{Method: http.MethodDelete, Path: c.tenantPath(), ID: id}
	return c.do(ctx, r, nil, nil, "replayed")
}

// Ready returns nil once a server reports that it is ready. It retries like any other call.
func (c *Client) Ready(ctx context.Context) error {
	return c.do(ctx, get("/readyz", nil), nil, nil, "")
}

// do sends a request that is safe to repeat. See [transport.Transport.Do].
func (c *Client) do(ctx context.Context, r transport.Request, body, response any, responseField string) error {
	r.Tenant, r.ResponseField = c.tenant, responseField
	return c.transport.Do(ctx, r, body, response)
}

func get(path string, query url.Values) transport.Request {
	return transport.Request{Method: http.MethodGet, Path: path, Query: query}
}

func put(path string) transport.Request { return transport.Request{Method: http.MethodPut, Path: path} }

// tenantPath returns /v1/tenants/<tenant>/<parts…>, escaped.
func (c *Client) tenantPath(parts ...string) string {
	path := "/v1/tenants/" + escape(c.tenant)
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
