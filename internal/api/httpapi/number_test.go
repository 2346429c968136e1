package httpapi

import (
	"math/big"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/wire"
)

// exchange is a request and a substring of the expected response.
type exchange struct {
	method, path, body string
	status             int
	want               string
}

// expectExchanges sends the requests in order to a new server.
func expectExchanges(t *testing.T, exchanges []exchange) {
	t.Helper()
	h, _, _ := newFullAPI(t)
	for _, e := range exchanges {
		if status, got, _ := doRequest(h, e.method, e.path, e.body); status != e.status || !strings.Contains(got, e.want) {
			t.Errorf("%s %.80s %.200s: got %d %.300s, want %d %s", e.method, e.path, e.body, status, got, e.status, e.want)
		}
	}
}

// TestFractions checks that every response that contains a counter's value has the exact value.
func TestFractions(t *testing.T) {
	const counters = "/v1/tenants/default/counters"
	const c = counters + "/c"
	tenths := "[" + strings.Repeat(`{"op":"add","name":"c","delta":0.1},`, 10) + `{"op":"get","name":"c"}]`
	expectExchanges(t, []exchange{
		{"POST", "/v1/batch", tenths, 200, `"value":1,"applied":0.1,`},
		{"POST", c + "/add", `{"delta":-1.25}`, 200, `"value":-0.25,"applied":-1.25,`},
		{"POST", c + "/add", "", 200, `"value":0.75,"applied":1,`},
		{
			"POST", "/v1/batch", `[{"op":"add","name":"c"},{"op":"add","name":"c","delta":-1}]`,
			200, `"value":1.75,"applied":1,`,
		},
		{"POST", c + "/add", `{"integerOnly":true}`, 409, `"value":0.75,`},
		{"POST", "/v1/batch", `[{"op":"reset","name":"c","integerOnly":true}]`, 200, `not-integer`},
		{"POST", "/v1/batch", `[{"op":"delete","name":"c","integerOnly":true}]`, 200, `not-integer`},
		{"POST", c + "/add", `{"delta":0.2,"upper":0.9}`, 409, `"value":0.75,`},
		{"POST", c + "/add?int64=string", `{"delta":-0.2,"lower":0.6}`, 409, `"value":"0.75",`},
		{"POST", c + "/add", `{"lower":0.7,"upper":0.6}`, 400, `lower 0.7 is above upper 0.6`},
		{"POST", c + "/add", `{"delta":5,"upper":1.5,"overflow":"saturate"}`, 200, `"value":1.5,"applied":0.75,`},
		{"GET", c, "", 200, `"value":1.5,`},
		{"GET", c + "?int64=string", "", 200, `"value":"1.5",`},
		{"GET", counters, "", 200, `"value":1.5,`},
		{"GET", counters + "?int64=string", "", 200, `"value":"1.5",`},
		{"POST", "/v1/batch?int64=string", `[{"op":"get","name":"c"}]`, 200, `"value":"1.5","applied":"0",`},
		{"PUT", c, `{"value":2.125}`, 200, `"value":2.125,"old":1.5,"applied":0,`},
		{"POST", "/v1/batch", `[{"op":"set","name":"c","value":-0.5,"id":"k"}]`, 200, `"replayed":false,"old":2.125`},
		{"POST", "/v1/batch", `[{"op":"set","name":"c","value":-0.50,"id":"k"}]`, 200, `"replayed":true,"old":2.125`},
		{"POST", "/v1/batch", `[{"op":"set","name":"c","value":-0.6,"id":"k"}]`, 200, `id-reused`},
		{"POST", c + "/reset", "", 200, `"value":0,"old":-0.5,"applied":0,`},
		{"PUT", c, `{"value":9223372036854775807.5}`, 200, `"value":9223372036854775807.5,`},
		{"POST", c + "/add", `{"delta":0.5}`, 409, `overflow`},
		{"DELETE", c + "?int64=string", "", 200, `"value":"0","old":"9223372036854775807.5",`},
	})
}

// TestNumberSyntax checks the numbers at the limits of the range and of the precision.
func TestNumberSyntax(t *testing.T) {
	var exchanges []exchange
	for text, want := range map[string]string{
		"1e3": "1000", "1.0": "1", "-0": "0", "25E-2": "0.25", "1e-999999999999": "0", "0e999999999999": "0",
		"0.0000000000000000005": "0", "0.0000000000000000015": "0.000000000000000002",
		"-9223372036854775808": "-9223372036854775808", "9.223372036854775807e18": "9223372036854775807",
		`"12345678.123456789012"`: "12345678.123456789012", `"-1E+3"`: "-1000",
		`"1e\u002b3"`: "1000", `"+.5"`: "0.5", `"010."`: "10",
		// These are rejected.
		`""`: "", `" 1"`: "", `"1,5"`: "", `"1_0"`: "", `"0x10"`: "", `"NaN"`: "", `"null"`: "", `"1e19"`: "", `"\"1\""`: "",
		"9223372036854775808": "", "-9223372036854775809": "", "-9223372036854775808.1": "", "1e19": "", "1e999999999999": "",
		"9223372036854775807.9999999999999999995": "", "0." + strings.Repeat("1", 127): "",
		"NaN": "", "Infinity": "", "true": "", "{}": "", "+1": "", ".5": "",
	} {
		e := exchange{"PUT", "/v1/tenants/t/counters/c", `{"value":` + text + `}`, 200, `{"value":` + want + `,`}
		if want == "" {
			e.status, e.want = 400, `"field":"value"`
		}
		exchanges = append(exchanges, e)
	}
	expectExchanges(t, exchanges)
}

// TestAmountsAsStrings also checks that a retry may switch between the two forms of an amount.
func TestAmountsAsStrings(t *testing.T) {
	const tenant = "/v1/tenants/t"
	const quotas = `{"quotas":[{"name":"q","step":"year","limit":"9.5"}],`
	expectExchanges(t, []exchange{
		{
			"POST", tenant + "/counters/c/add", `{"delta":"5","lower":"-1","upper":"2.5","overflow":"saturate"}`,
			200, `"value":2.5,`,
		},
		{"POST", tenant + "/counters/c/add", `{"ttlMs":"5"}`, 400, `"field":"ttlMs"`},
		{"PUT", tenant + "/hashes/h/fields/f", `{"value":"0.1"}`, 200, `"value":0.1,`},
		{"POST", tenant + "/hashes/h/fields/f/add", `{"delta":"0.2"}`, 200, `"value":0.3,`},
		{"POST", "/v1/batch", `[{"op":"add","name":"c","delta":"0.50","id":"k"}]`, 200, `"value":0.5,`},
		{"POST", "/v1/batch", `[{"op":"add","name":"c","delta":0.5,"id":"k"}]`, 200, `"replayed":true`},
		{"POST", tenant + "/events", `{"events":[{"id":"1","name":"e","value":"0.50"}]}`, 200, `"accepted":1`},
		{"POST", tenant + "/events", `{"events":[{"id":"1","name":"e","value":0.5}]}`, 200, `"duplicates":1`},
		{"POST", tenant + "/consume", quotas + `"amount":"1.5"}`, 200, `"limit":9.5,"used":1.5,`},
		{"PUT", tenant + "/reservations/r", quotas + `"amount":"2.5"}`, 200, `"reserved":2.5,`},
		{"POST", tenant + "/reservations/r/settle", `{"amount":"0.25"}`, 200, `"settled":0.25`},
	})
}

// FuzzNumber checks that an accepted number is within half a unit of the last place of its text.
func FuzzNumber(f *testing.F) {
	for _, text := range []string{"0", "-0.1", "1e3", "9223372036854775807.9999999999999999994", "15e-19", `"1"`} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var n wire.Number
		if unmarshal([]byte(text), &n) != nil {
			return
		}
		var unquoted string
		if unmarshal([]byte(text), &unquoted) == nil {
			text = unquoted
		}
		text = strings.ToLower(strings.TrimSpace(text))
		if _, exponent, _ := strings.Cut(text, "e"); len(exponent) > 4 {
			return // too slow for big.Rat
		}
		want, _ := new(big.Rat).SetString(text)
		got, _ := new(big.Rat).SetString(quipu.Decimal(n).String())
		difference := new(big.Rat).Sub(got, want)
		if difference.Abs(difference).Cmp(big.NewRat(1, 2*quipu.FractionScale)) > 0 {
			t.Fatalf("%s became %v", text, quipu.Decimal(n))
		}
	})
}
