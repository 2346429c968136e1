package testserver

import (
	"testing"

	"github.com/quipudb/quipu/internal/network/faultproxy"
)

// Proxies is a group of fault proxies, one for each member of a server cluster.
type Proxies struct {
	// Endpoints are the addresses that clients use instead of the members' addresses.
	Endpoints []string

	proxies []*faultproxy.Proxy
}

// NewProxies starts a proxy to each endpoint. The proxies forward traffic until Set changes their
// state, and close when the test ends.
func NewProxies(t testing.TB, endpoints []string) *Proxies {
	t.Helper()
	var group Proxies
	for _, endpoint := range endpoints {
		proxy, err := faultproxy.Listen(endpoint, nil)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(proxy.Close)
		group.proxies = append(group.proxies, proxy)
		group.Endpoints = append(group.Endpoints, proxy.Addr())
	}
	return &group
}

// Set changes the state of every proxy.
func (p *Proxies) Set(state faultproxy.State) {
	for _, proxy := range p.proxies {
		proxy.Set(state)
	}
}
