package transport

import (
	"net/http"
	"net/url"
	"testing"
)

// TestProxyNeverSeesToken checks that a proxy is bypassed only if it could read the token.
func TestProxyNeverSeesToken(t *testing.T) {
	for _, hasToken := range []bool{false, true} {
		for _, scheme := range []string{"http", "https"} {
			proxy, _ := proxyFunc(hasToken, http.ProxyURL(new(url.URL)))(&http.Request{URL: &url.URL{Scheme: scheme}})
			if got, want := proxy != nil, !hasToken || scheme == "https"; got != want {
				t.Errorf("token %v, %s: got proxy %v, want %v", hasToken, scheme, got, want)
			}
		}
	}
}
