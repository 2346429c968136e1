package httpapi

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpconn"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/store"
)

// Access is checked twice. withAccessCheck applies the route's rule before the body is read.
// checkedBackend then checks each operation and listing, whichever handler produced it.

// gatekeeper identifies callers and checks their requests. See Config.Auth and Config.AllowedHosts.
type gatekeeper struct {
	guard        *auth.Guard
	allowedHosts []string
}

// withAccessCheck returns a handler that calls next only if the request meets rule. action names the
// route in the audit log.
func (g *gatekeeper) withAccessCheck(rule auth.Rule, action string, next handlerFunc) handlerFunc {
	if rule == auth.Public {
		return next
	}
	return func(w http.ResponseWriter, r *http.Request) error {
		a := &access{Caller: g.identify(r), action: action, target: r.URL.EscapedPath()}
		if err := g.checkRequest(r, &a.Caller, rule); err != nil {
			a.Denied(err.Code, rule, a.action, a.target)
			return err
		}
		httpconn.AccountOf(r).Authenticated(a.MemoryOwner())
		r = r.WithContext(context.WithValue(r.Context(), accessKey{}, a))
		if rule.IsAdmin() {
			serveAudited(w, r, a, next)
			return nil
		}
		return next(w, r)
	}
}

// access holds the caller and audit fields of one request. It is stored in the request's context.
type access struct {
	auth.Caller
	action, target string
}

type accessKey struct{}

// identify returns the caller of a request. It accepts a bearer token (RFC 6750), or a token as the
// password of Basic authentication (RFC 7617) with any user name.
func (g *gatekeeper) identify(r *http.Request) auth.Caller {
	caller := g.guard.NewCaller(r.RemoteAddr)
	if values := r.Header["Authorization"]; g.guard.Enabled() && len(values) == 1 {
		if scheme, secret, _ := strings.Cut(values[0], " "); strings.EqualFold(scheme, "Bearer") {
			caller.Login(strings.TrimLeft(secret, " "))
		} else if _, password, ok := r.BasicAuth(); ok {
			caller.Login(password)
		}
	}
	return caller
}

// crossOrigin has no trusted origins.
var crossOrigin http.CrossOriginProtection

// checkRequest returns an error if a request does not meet rule, or if another site may have made a
// browser send it.
func (g *gatekeeper) checkRequest(r *http.Request, caller *auth.Caller, rule auth.Rule) *quipu.Error {
	// A browser attaches its cached Basic credentials to cross-site requests, so this applies with tokens too.
	if crossOrigin.Check(r) != nil {
		return forbidden("cross-origin requests from browsers cannot write")
	}
	if !g.guard.Enabled() && !g.isAllowedHost(r.Host) {
		return forbidden("the Host header " + strconv.Quote(r.Host) + " is not allowed without authentication: " +
			"use an IP address, or start the node with --allowed-hosts or --auth-file")
	}
	switch code := caller.Check(rule, r.PathValue("tenant")); code {
	case quipu.CodeOK:
		return nil
	case quipu.CodeForbidden:
		return forbidden("this request requires " + rule.Requirement())
	default:
		return &quipu.Error{Code: code}
	}
}

func forbidden(message string) *quipu.Error {
	return &quipu.Error{Code: quipu.CodeForbidden, Message: message}
}

// isAllowedHost defends against DNS rebinding, in which an attacker points the name of a web page at
// this server. The attack needs a name, and browsers always send it.
func (g *gatekeeper) isAllowedHost(host string) bool {
	if g.allowedHosts == nil || host == "" {
		return true
	}
	host = hostName(host)
	if _, err := netip.ParseAddr(host); err == nil {
		return true
	}
	return slices.ContainsFunc(g.allowedHosts, func(allowed string) bool {
		return allowed == "*" || host != "" && strings.EqualFold(hostName(allowed), host)
	})
}

// hostName removes the port, IPv6 brackets and final dot from an address.
func hostName(addr string) string {
	if host, _, err := net.SplitHostPort(addr); err == nil {
		addr = host
	}
	return strings.TrimSuffix(strings.Trim(addr, "[]"), ".")
}

// mayMonitor reports whether the response of a public route may include details about the node.
func (g *gatekeeper) mayMonitor(r *http.Request) bool {
	caller := g.identify(r)
	return g.checkRequest(r, &caller, auth.Monitor) == nil
}

// serveAudited serves an administrative action, and logs it when its response starts. A client therefore
// cannot delay the record of a backup by reading slowly.
func serveAudited(w http.ResponseWriter, r *http.Request, a *access, next handlerFunc) {
	aborted := true
	defer func() {
		if aborted {
			a.Audit(a.action, a.target, "aborted")
		}
	}()
	out := w.(*httpconn.ResponseWriter)
	out.OnStart(func(status int) { a.Audit(a.action, a.target, strconv.Itoa(status)) })
	next.ServeHTTP(out, r)
	out.Start(http.StatusOK) // in case the response is empty
	aborted = false
}

// mayAccess implements httpconn.AccessFunc.
func mayAccess(ctx context.Context, kind store.Kind, tenant string) bool {
	a := currentAccess(ctx)
	return a == nil || a.Check(auth.RuleFor(kind), tenant) == quipu.CodeOK
}

// authorizeHidden returns an error unless the caller is an administrator of every tenant in ops.
// checkedBackend cannot apply this rule, because events and quotas use hidden names on behalf of any token.
func authorizeHidden(ctx context.Context, ops []store.Op) error {
	a := currentAccess(ctx)
	for i := range ops {
		err := a.require(auth.TenantAdmin, ops[i].Tenant)
		if errors.Is(err, quipu.ErrForbidden) {
			return forbidden("access to hidden names requires " + auth.TenantAdmin.Requirement())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// auditHiddenWrites logs each tenant to which an authorized batch with ?hidden=true has sent a write.
func auditHiddenWrites(ctx context.Context, ops []store.Op, status int) {
	a := ctx.Value(accessKey{}).(*access) // not refreshed, because the token may be revoked by now
	logged := make(map[string]bool)
	for _, op := range ops {
		if !op.Kind.IsRead() && !logged[op.Tenant] {
			logged[op.Tenant] = true
			a.AuditFrequent("writeHidden", op.Tenant, strconv.Itoa(status))
		}
	}
}
