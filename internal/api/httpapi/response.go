package httpapi

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"net/http"
	"strconv"

	"github.com/quipudb/quipu/clients/go/quipu"
)

func wantsQuotedInts(r *http.Request) bool {
	return r.URL.RawQuery != "" && r.URL.Query().Get(int64Param.name) == "string"
}

// encodeOptions holds the options for responses, by the result of wantsQuotedInts.
var encodeOptions = map[bool]json.Options{false: newEncodeOptions(false), true: newEncodeOptions(true)}

func newEncodeOptions(quoted bool) json.Options {
	decimals := json.MarshalToFunc(func(e *jsontext.Encoder, d *quipu.Decimal) error {
		return e.WriteValue(appendDecimal(e.AvailableBuffer(), *d, quoted))
	})
	return json.JoinOptions(json.StringifyNumbers(quoted), json.WithMarshalers(decimals), json.Deterministic(true))
}

// writeJSON responds with status 200 and v, with numbers as strings if the request has ?int64=string.
func writeJSON(w http.ResponseWriter, r *http.Request, v any) error {
	return writeStatusJSON(w, r, http.StatusOK, v)
}

// writeStatusJSON is like writeJSON, with another status.
func writeStatusJSON(w http.ResponseWriter, r *http.Request, status int, v any) error {
	body, err := json.Marshal(v, encodeOptions[wantsQuotedInts(r)])
	if err != nil {
		return encodeError(err)
	}
	return writeRawJSON(w, status, append(body, '\n'))
}

// writeEncoded is like writeJSON, with a handwritten encoder. Keep one only if it saves a tenth of the CPU time of a
// node that writes to a real disk.
func writeEncoded[T any](
	w http.ResponseWriter, r *http.Request, v T, encode func(v T, quoted bool) ([]byte, error),
) error {
	body, err := encode(v, wantsQuotedInts(r))
	if err != nil {
		return err
	}
	return writeRawJSON(w, http.StatusOK, body)
}

func encodeError(err error) error {
	return &quipu.Error{Code: quipu.CodeUnknown, Message: "cannot encode the response", Cause: err}
}

// writeRawJSON responds with an encoded body. It returns nil, because a handler cannot report a failed write.
func writeRawJSON(w http.ResponseWriter, status int, body []byte) error {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	w.Write(body)
	return nil
}

func appendDecimal(out []byte, d quipu.Decimal, quoted bool) []byte {
	if !quoted {
		return d.Append(out)
	}
	return append(d.Append(append(out, '"')), '"')
}

func appendUint(out []byte, n uint64, quoted bool) []byte {
	if !quoted {
		return strconv.AppendUint(out, n, 10)
	}
	return append(strconv.AppendUint(append(out, '"'), n, 10), '"')
}
