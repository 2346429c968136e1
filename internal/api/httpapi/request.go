package httpapi

import (
	"bytes"
	"cmp"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/spelling"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/wire"
)

// decode reads a JSON body into v. It rejects unknown and duplicate fields, nulls, invalid UTF-8 and
// out-of-range integers. An empty body leaves v unchanged.
func decode(w http.ResponseWriter, r *http.Request, v any) error {
	body, err := readBody(w, r)
	if err != nil || len(body) == 0 {
		return err
	}
	return unmarshal(body, v)
}

func unmarshal(body []byte, v any) error {
	if err := json.Unmarshal(body, v, rejectUnknownFields); err != nil {
		return decodeError(err)
	}
	return rejectNulls(body)
}

// rejectUnknownFields keeps a typo from being ignored. For example, a misspelled "lower" must not
// result in an unbounded add.
var rejectUnknownFields = json.RejectUnknownMembers(true)

// rejectNulls returns an error if body, which must be valid JSON, contains a null. The decoder treats
// null like an omitted field, so a delta that the client failed to compute would default to 1. Labels are the
// exception, because they are never numbers, and a table exports a missing one as null.
func rejectNulls(body []byte) error {
	if !bytes.Contains(body, []byte("null")) {
		return nil
	}
	d := jsontext.NewDecoder(bytes.NewBuffer(body))
	for {
		token, err := d.ReadToken()
		if err != nil {
			return nil // end of input
		}
		if token.Kind() == 'n' && !isLabels(d.StackPointer()) {
			return quipu.Invalid(fieldAt(d.StackPointer()), "must not be null; omit it or provide a value")
		}
	}
}

// isLabels reports whether p refers to the labels of an event, or to one of them. No other field has that name.
func isLabels(p jsontext.Pointer) bool {
	return p.LastToken() == "labels" || p.Parent().LastToken() == "labels"
}

// decoders holds decoders for reuse. A new decoder allocates a 4 KiB string cache, more than the
// rest of a small request.
var decoders = sync.Pool{New: func() any { return new(jsontext.Decoder) }}

// decodeArray decodes a JSON array one element at a time and calls visit for each. It fails as soon as
// the array exceeds limit.BatchOps elements. The value passed to visit is reused, and is reset to
// defaults before each element. noun is the plural name of the elements, for error messages.
func decodeArray[T any](
	body []byte, noun string, defaults T, visit func(i int, elem *T) error, opts ...json.Options,
) error {
	elem := new(T)
	return readArray(body, noun, func(d *jsontext.Decoder, i int) error {
		*elem = defaults
		if err := json.UnmarshalDecode(d, elem); err != nil {
			return decodeError(err)
		}
		return visit(i, elem)
	}, opts...)
}

// readArray is like decodeArray, but leaves the tokens of each element to readNext.
func readArray(body []byte, noun string, readNext func(d *jsontext.Decoder, i int) error, opts ...json.Options) error {
	d := decoders.Get().(*jsontext.Decoder)
	d.Reset(bytes.NewBuffer(body), opts...)
	defer func() {
		d.Reset(new(bytes.Buffer)) // releases body
		decoders.Put(d)
	}()
	if d.PeekKind() != '[' {
		if _, err := d.ReadValue(); err != nil {
			return decodeError(err)
		}
		return quipu.Invalid("body", "must be an array of %s, as in [{...}]", noun)
	}
	if err := eachElement(d, "body", noun, limit.BatchOps, func(i int) error { return readNext(d, i) }); err != nil {
		return err
	}
	if _, err := d.ReadToken(); !errors.Is(err, io.EOF) {
		return quipu.Invalid("body", "is malformed: unexpected data after the array")
	}
	return nil
}

// decodeList decodes the array in the named field, and fails as soon as it exceeds maxLen elements.
func decodeList[T any](d *jsontext.Decoder, list *[]T, field string, maxLen int) error {
	if d.PeekKind() != '[' {
		return errors.New("expected an array")
	}
	return eachElement(d, field, "entries", maxLen, func(int) error {
		*list = append(*list, *new(T))
		return json.UnmarshalDecode(d, &(*list)[len(*list)-1])
	})
}

// eachElement consumes the array at which d is positioned. It calls decodeNext for each of up to maxLen elements.
func eachElement(d *jsontext.Decoder, field, noun string, maxLen int, decodeNext func(i int) error) error {
	_, _ = d.ReadToken() // '['
	for i := 0; d.PeekKind() != ']'; i++ {
		if i == maxLen {
			return &quipu.Error{
				Code:    quipu.CodeTooLarge,
				Field:   field,
				Message: fmt.Sprintf("%s has more than %d %s", field, maxLen, noun),
			}
		}
		if err := decodeNext(i); err != nil {
			return err
		}
	}
	_, err := d.ReadToken() // ']'
	return err
}

// elementError adds the position of an array's element to its validation error. prefix is the path of the array.
func elementError(err error, prefix, noun string, i int) error {
	e := store.AsError(err)
	return &quipu.Error{
		Code:    e.Code,
		Field:   fmt.Sprintf("%s%d/%s", prefix, i, e.Field),
		Message: fmt.Sprintf("%s %d: %v", noun, i, e),
	}
}

// fieldAt returns the name under which errors report the JSON value at p, such as "0/name". It
// truncates the name, because an unknown field can be as long as the body.
func fieldAt(p jsontext.Pointer) string {
	if p == "" {
		return "body"
	}
	return fmt.Sprintf("%.128s", strings.TrimPrefix(string(p), "/"))
}

// singleHeader returns a header that may appear at most once. An empty header counts as present: the
// client meant it to have an effect, so it must not be ignored.
func singleHeader(r *http.Request, name string) (value string, present bool, err error) {
	switch values := r.Header.Values(name); len(values) {
	case 0:
		return "", false, nil
	case 1:
		return values[0], true, nil
	default:
		return "", true, quipu.Invalid(name, "must appear only once, not %d times", len(values))
	}
}

// unquote removes one pair of double quotes from around a header value. Any other quote is part of the
// value; otherwise, different request IDs would become equal.
func unquote(value string) string {
	if len(value) >= 2 && value[0] == '"' && value[len(value)-1] == '"' {
		return value[1 : len(value)-1]
	}
	return value
}

// Either of these headers carries a request ID. Go's net/http resends a POST that has either.
const keyHeader, prefixedKeyHeader = "Idempotency-Key", "X-Idempotency-Key"

// parseRequestID returns the request ID in the headers, or the zero ID if there is none.
func parseRequestID(r *http.Request) (store.RequestID, error) {
	prefixed, err := parseKeyHeader(r, prefixedKeyHeader)
	if err != nil {
		return store.RequestID{}, err
	}
	id, err := parseKeyHeader(r, keyHeader)
	if err != nil {
		return store.RequestID{}, err
	}
	if !id.IsZero() && !prefixed.IsZero() && id != prefixed {
		return store.RequestID{}, quipu.Invalid(prefixedKeyHeader,
			"is %q, but %s is %q; send only one of them", prefixed, keyHeader, id)
	}
	if id.IsZero() && prefixed.IsZero() {
		return store.RequestID{}, rejectMisspelledKey(r.Header)
	}
	return cmp.Or(id, prefixed), nil
}

// rejectMisspelledKey fails if a header looks like an attempt to send a request ID, such as Idempotency_Key. If it were
// ignored, every retry would count again.
func rejectMisspelledKey(header http.Header) error {
	for name := range header {
		base := strings.TrimPrefix(name, "X-")
		if strings.HasPrefix(base, "Idempot") || strings.HasPrefix(base, "X_idempot") ||
			strings.HasPrefix(base, "I") && spelling.WithinEdits(base, keyHeader, 2) {
			return quipu.Invalid(keyHeader, "is missing, but the request has the header %.64q; rename that header", name)
		}
	}
	return nil
}

// parseKeyHeader returns the request ID in a header, or the zero ID if the header is absent.
func parseKeyHeader(r *http.Request, name string) (store.RequestID, error) {
	key, present, err := singleHeader(r, name)
	if !present || err != nil {
		return store.RequestID{}, err
	}
	id, err := wire.ParseRequestID(unquote(key))
	if err != nil {
		return id, renameField(err, name)
	}
	return id, nil
}

// renameField gives a validation error another field. For example, "id is ..." becomes "Idempotency-Key is ...".
func renameField(err error, field string) error {
	e := store.AsError(err)
	return &quipu.Error{Code: e.Code, Field: field, Message: field + " " + strings.TrimPrefix(e.Message, e.Field+" ")}
}

// parsePrecondition parses the If-Match and If-None-Match headers.
func parsePrecondition(r *http.Request) (store.Precondition, error) {
	var p store.Precondition
	match, hasMatch, err := singleHeader(r, "If-Match")
	if err != nil {
		return p, err
	}
	noneMatch, hasNoneMatch, err := singleHeader(r, "If-None-Match")
	switch {
	case err != nil:
		return p, err
	case hasMatch && hasNoneMatch:
		return p, quipu.Invalid("If-None-Match", "cannot be combined with If-Match")
	case match == "*":
		return store.Precondition{Kind: store.IfExists}, nil
	case hasMatch:
		n, err := strconv.ParseUint(unquote(match), 10, 64)
		if err != nil {
			return p, quipu.Invalid("If-Match", "must be a quoted revision or *, not %q", match)
		}
		return store.Precondition{Kind: store.IfRevision, Revision: n}, nil
	case hasNoneMatch && noneMatch != "*":
		return p, quipu.Invalid("If-None-Match", "must be *, not %q", noneMatch)
	case hasNoneMatch:
		return store.Precondition{Kind: store.IfAbsent}, nil
	}
	return p, nil
}

// parseBatchHeaders returns the request ID of a request that can write several names. It
// rejects precondition headers, because there is no single revision to check them against.
func parseBatchHeaders(r *http.Request) (store.RequestID, error) {
	for _, name := range []string{"If-Match", "If-None-Match"} {
		if len(r.Header.Values(name)) > 0 {
			return store.RequestID{}, quipu.Invalid(name, "is not supported by %s, which can write several names", r.URL.Path)
		}
	}
	return parseRequestID(r)
}

// readBatchRequest returns the request ID and the body of a request that can write several names.
func readBatchRequest(w http.ResponseWriter, r *http.Request) (id store.RequestID, body []byte, err error) {
	if id, err = parseBatchHeaders(r); err == nil {
		body, err = readBody(w, r)
	}
	return id, body, err
}

// opFromPath builds an operation from the path parameters. It rejects writes to reserved tenants.
func opFromPath(r *http.Request, kind store.Kind) (store.Op, error) {
	op := store.Op{Kind: kind, Tenant: r.PathValue("tenant"), Name: r.PathValue("name"), Member: r.PathValue("item")}
	if kind.Accepts(store.ArgField) {
		op.Member = r.PathValue("field")
	}
	if err := quipu.ValidateTenant(op.Tenant); err != nil {
		return op, err
	}
	return op, wire.CheckReserved(kind, op.Tenant)
}

// parseWrite returns the operation that the path and headers of a write to one name describe, and decodes the request
// body into body. The operation's options are not nil.
func parseWrite(w http.ResponseWriter, r *http.Request, kind store.Kind, body any) (store.Op, error) {
	op, err := opFromPath(r, kind)
	if err != nil {
		return op, err
	}
	id, err := parseRequestID(r)
	if err != nil {
		return op, err
	}
	precondition, err := parsePrecondition(r)
	if err != nil {
		return op, err
	}
	op.Options = &store.Options{ID: id, If: precondition}
	return op, decode(w, r, body)
}

// nilIfZero returns nil if no option is set, because the pool coalesces only adds with nil options.
func nilIfZero(o *store.Options) *store.Options {
	if *o == (store.Options{}) {
		return nil
	}
	return o
}
