package peer

import (
	"context"
	"strings"
	"testing"
)

func TestValidate(t *testing.T) {
	cases := []struct {
		name string
		cfg  Config
		want string // substring of the error, or empty if valid
	}{
		{"no listener", Config{}, ""},
		{"loopback", Config{Listen: "127.0.0.1:7000"}, ""},
		{"loopback by name", Config{Listen: "localhost:7000"}, ""},
		{"loopback, IPv6", Config{Listen: "[::1]:7000"}, ""},
		{"wildcard address without auth", Config{Listen: ":7000"}, "peer secret"},
		{"LAN address without auth", Config{Listen: "10.0.0.1:7000"}, "peer secret"},
		{"host name without auth", Config{Listen: "node1:7000"}, "peer secret"},
		{"wildcard address with auth", Config{Listen: ":7000", Credentials: testSecret()}, ""},
		{"negative timeout", Config{WriteTimeout: -1}, "negative"},
		{"multiple errors", Config{Listen: ":7000", QueueBytes: -1}, "negative"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			switch err := c.cfg.Validate(); {
			case c.want == "" && err != nil:
				t.Error(err)
			case c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)):
				t.Errorf("got %v, want an error with %q", err, c.want)
			}
		})
	}
}

// TestDialRequiresAuth checks that only loopback addresses can be dialed without credentials.
func TestDialRequiresAuth(t *testing.T) {
	_, err := callFrom(context.Background(), Config{}, "192.0.2.1:7000", nil)
	if err == nil || !strings.Contains(err.Error(), "only loopback") {
		t.Errorf("got %v, want an error that only loopback is allowed", err)
	}
}
