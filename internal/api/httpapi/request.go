package httpapi

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
)

// errSlowBody: the body did not come in time. The caller may send it again.
var errSlowBody = &quipu.Error{Code: quipu.CodeDeadline, Field: "body", Message: "body did not come in time, nothing was applied"}

// readBody reads a body within the limits, of itself and of all bodies
// together. release gives its memory back to the latter.
func (s *Server) readBody(w http.ResponseWriter, r *http.Request) (body []byte, release func(), err error) {
	held := 0
	release = func() { s.bodies.Add(int64(-held)) }
	in := http.MaxBytesReader(w, r.Body, limit.BodyBytes)
	body = make([]byte, 0, min(max(r.ContentLength+1, 512), freeBodyBytes)) // one more, to read the end
	for {
		n, err := in.Read(body[len(body):cap(body)])
		body = body[:len(body)+n]
		if err != nil {
			return body, release, bodyError(err)
		}
		if len(body) < cap(body) {
			continue
		}
		// What a body holds is counted as it comes, not as it was announced, and
		// small ones are free: a few that come slowly shut nobody out.
		grown := min(2*cap(body), limit.BodyBytes+512)
		if grown > freeBodyBytes {
			if s.bodies.Add(int64(grown-held)) > s.cfg.BodiesBytes {
				held = grown
				return nil, release, &quipu.Error{Code: quipu.CodeBusy, Field: "body", Message: "the bodies under way hold too much memory, nothing was applied"}
			}
			held = grown
		}
		body = append(make([]byte, 0, grown), body...)
	}
}

// freeBodyBytes is up to where a body does not count against the limit of all.
const freeBodyBytes = 64 << 10

func bodyError(err error) error {
	switch tooLarge := (*http.MaxBytesError)(nil); {
	case errors.Is(err, io.EOF):
		return nil
	case errors.As(err, &tooLarge):
		return &quipu.Error{Code: quipu.CodeTooLarge, Field: "body", Message: fmt.Sprintf("body is larger than %d bytes", limit.BodyBytes)}
	case errors.Is(err, os.ErrDeadlineExceeded):
		return errSlowBody
	default:
		return quipu.Invalid("body", "can't be read: %v", err)
	}
}

// decode reads a JSON body into v: no unknown or repeated members, valid UTF-8,
// integers that fit. An empty body leaves v as it is.
func (s *Server) decode(w http.ResponseWriter, r *http.Request, v any) error {
	body, release, err := s.readBody(w, r)
	defer release()
	if err != nil || len(body) == 0 {
		return err
	}
	return unmarshal(body, v)
}

func unmarshal(body []byte, v any) error {
	if err := json.Unmarshal(body, v, strict); err != nil {
		return malformed(err)
	}
	return refuseNull(body)
}

// strict refuses members that we do not know: a misspelt "lower" must not be
// an add without a bound.
var strict = json.RejectUnknownMembers(true)

// refuseNull refuses a null anywhere in a body that is well formed. The
// decoder takes one for a member that is missing, and a delta that a client
// failed to compute must not add 1.
func refuseNull(body []byte) error {
	if !bytes.Contains(body, []byte("null")) {
		return nil
	}
	d := jsontext.NewDecoder(bytes.NewReader(body))
	for {
		token, err := d.ReadToken()
		if err != nil {
			return nil // the end
		}
		if token.Kind() == 'n' {
			return quipu.Invalid(fieldAt(d.StackPointer()), "is null: leave it out, or give it a value")
		}
	}
}

// eachRow reads a body that is an array of at most limit.BatchOps objects, and
// calls visit with each: what is beyond the limit is not even decoded. A row
// begins as first, and is used again for the next.
func eachRow[T any](body []byte, what string, first T, visit func(i int, row *T) error) error {
	d := jsontext.NewDecoder(bytes.NewBuffer(body), strict)
	if d.PeekKind() != '[' {
		if _, err := d.ReadValue(); err != nil {
			return malformed(err)
		}
		return quipu.Invalid("body", "is not an array of %s", what)
	}
	d.ReadToken()
	row := new(T)
	for i := 0; d.PeekKind() != ']'; i++ {
		if i == limit.BatchOps {
			return &quipu.Error{Code: quipu.CodeTooLarge, Field: "body", Message: fmt.Sprintf("body has more than %d %s", limit.BatchOps, what)}
		}
		*row = first
		if err := json.UnmarshalDecode(d, row); err != nil {
			return malformed(err)
		}
		if err := visit(i, row); err != nil {
			return err
		}
	}
	d.ReadToken()
	if _, err := d.ReadToken(); !errors.Is(err, io.EOF) {
		return quipu.Invalid("body", "is malformed: something follows the array")
	}
	return nil
}

func fieldAt(p jsontext.Pointer) string {
	if p == "" {
		return "body"
	}
	return strings.TrimPrefix(string(p), "/")
}

// malformed names the place where a body can't be decoded.
func malformed(err error) error {
	if e := (*quipu.Error)(nil); errors.As(err, &e) {
		return e // of a type of ours
	}
	if se := (*json.SemanticError)(nil); errors.As(err, &se) {
		field := fieldAt(se.JSONPointer)
		if errors.Is(err, json.ErrUnknownName) {
			return quipu.Invalid(field, "is not taken here")
		}
		if takes := typeNames[kindOf(se.GoType)]; takes != "" {
			return quipu.Invalid(field, "is malformed: it takes %s", takes)
		}
		return quipu.Invalid(field, "is malformed: %v", err)
	}
	field := "body"
	if te := (*jsontext.SyntacticError)(nil); errors.As(err, &te) {
		field = fieldAt(te.JSONPointer)
	}
	return quipu.Invalid(field, "is malformed: %v", err)
}

// typeNames say what a member takes, by the kind of its Go type.
var typeNames = map[reflect.Kind]string{
	reflect.Int64:  "an integer from -9223372036854775808 to 9223372036854775807",
	reflect.Uint64: "an integer from 0 to 18446744073709551615",
	reflect.String: "a string",
	reflect.Slice:  "an array",
	reflect.Struct: "an object",
}

func kindOf(t reflect.Type) reflect.Kind {
	if t == nil {
		return reflect.Invalid
	}
	return t.Kind()
}

// expiry: set is meant where a time is given and nothing else said.
func (x ExpiryJSON) expiry() (quipu.Expiry, error) {
	var out quipu.Expiry
	mode := x.Expiry
	if mode == "" && x.TTLMs != nil {
		mode = "set"
	}
	if x.TTLMs != nil && (mode == "keep" || mode == "remove") {
		return out, quipu.Invalid("ttlMs", "is not taken with expiry %q", mode)
	}
	switch mode {
	case "", "keep":
		return out, nil
	case "remove":
		return quipu.Expiry{Mode: quipu.ExpiryRemove}, nil
	case "set", "ifNone":
		if x.TTLMs == nil {
			return out, quipu.Invalid("ttlMs", "is missing: expiry %q needs it", mode)
		}
		if *x.TTLMs <= 0 {
			return out, quipu.Invalid("ttlMs", "is %d: it must be above 0", *x.TTLMs)
		}
		out = quipu.Expiry{Mode: quipu.ExpirySet, Ms: *x.TTLMs}
		if mode == "ifNone" {
			out.Cond = quipu.ExpiryIfNone
		}
		return out, nil
	default:
		return out, quipu.Invalid("expiry", "is %q: it is set, keep, ifNone or remove", mode)
	}
}

func (b BoundsJSON) into(o *quipu.Options) error {
	if b.Lower != nil {
		o.Lower, o.HasLower = *b.Lower, true
	}
	if b.Upper != nil {
		o.Upper, o.HasUpper = *b.Upper, true
	}
	switch b.Overflow {
	case "", "reject":
	case "saturate":
		o.Saturate = true
	default:
		return quipu.Invalid("overflow", "is %q: it is reject or saturate", b.Overflow)
	}
	return nil
}

// single returns a header that may come once. One that is there but empty is
// not taken for none: its sender relies on it.
func single(r *http.Request, name string) (value string, given bool, err error) {
	switch values := r.Header.Values(name); len(values) {
	case 0:
		return "", false, nil
	case 1:
		return values[0], true, nil
	default:
		return "", true, quipu.Invalid(name, "comes %d times: it is taken once", len(values))
	}
}

// requestID reads Idempotency-Key.
func requestID(r *http.Request) (quipu.RequestID, error) {
	key, given, err := single(r, "Idempotency-Key")
	if !given || err != nil {
		return quipu.RequestID{}, err
	}
	id, err := quipu.ParseRequestID(strings.Trim(key, `"`))
	if e := (*quipu.Error)(nil); errors.As(err, &e) {
		return id, &quipu.Error{Code: e.Code, Field: "Idempotency-Key", Message: "Idempotency-" + strings.ToUpper(e.Message[:1]) + e.Message[1:]}
	}
	return id, err
}

// precondition reads If-Match and If-None-Match.
func precondition(r *http.Request) (quipu.Precondition, error) {
	var p quipu.Precondition
	match, some, err := single(r, "If-Match")
	if err != nil {
		return p, err
	}
	noneMatch, none, err := single(r, "If-None-Match")
	switch {
	case err != nil:
		return p, err
	case some && none:
		return p, quipu.Invalid("If-None-Match", "comes beside If-Match: no name meets both")
	case match == "*":
		return quipu.Precondition{Kind: quipu.IfExists}, nil
	case some:
		n, err := strconv.ParseUint(strings.Trim(match, `"`), 10, 64)
		if err != nil {
			return p, quipu.Invalid("If-Match", "is %q: it is a revision in quotes, or *", match)
		}
		return quipu.Precondition{Kind: quipu.IfRevision, Revision: n}, nil
	case none && noneMatch != "*":
		return p, quipu.Invalid("If-None-Match", "is %q: only * is served", noneMatch)
	case none:
		return quipu.Precondition{Kind: quipu.IfAbsent}, nil
	}
	return p, nil
}

// unconditionalID reads Idempotency-Key for a call on many names, and refuses
// the preconditions, which it could not check.
func unconditionalID(r *http.Request) (quipu.RequestID, error) {
	for _, name := range []string{"If-Match", "If-None-Match"} {
		if len(r.Header.Values(name)) > 0 {
			return quipu.RequestID{}, quipu.Invalid(name, "is not taken by %s: it writes several names", r.URL.Path)
		}
	}
	return requestID(r)
}

// options gathers what a writing call carries in its headers; nil if nothing.
func headerOptions(r *http.Request) (*quipu.Options, error) {
	id, err := requestID(r)
	if err != nil {
		return nil, err
	}
	p, err := precondition(r)
	if err != nil {
		return nil, err
	}
	return &quipu.Options{ID: id, If: p}, nil
}

// plainOr returns nil for options that say nothing, so that a plain add can be
// folded.
func plainOr(o *quipu.Options) *quipu.Options {
	if *o == (quipu.Options{}) {
		return nil
	}
	return o
}

// remembered tells of a call that was applied under a request id whether it was
// a replay, and until when the id is remembered. Of a replayed key without a
// time the latter is not known: it counts from the first use.
func (s *Server) remembered(w http.ResponseWriter, id quipu.RequestID, replayed bool) {
	if replayed {
		w.Header().Set("Idempotency-Replayed", "true")
	}
	if id.IsZero() || replayed && !id.Timed {
		return
	}
	at := s.cfg.Now()
	if id.Timed {
		at = time.UnixMilli(id.Time())
	}
	w.Header().Set("Idempotency-Expires", at.Add(s.cfg.Window).UTC().Format(time.RFC3339))
}

func intString(r *http.Request) bool { return r.URL.Query().Get("int64") == "string" }

// writeJSON writes v; numbers as strings if the caller asked for it.
func writeJSON(w http.ResponseWriter, r *http.Request, status int, v any) {
	body, err := json.Marshal(v, json.StringifyNumbers(intString(r)))
	if err != nil {
		fail(w, r, &quipu.Error{Code: quipu.CodeUnknown, Message: "the answer can't be written", Cause: err})
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	w.Write(append(body, '\n'))
}
