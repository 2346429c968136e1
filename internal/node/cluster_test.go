package node

import (
	"testing"

	"github.com/quipudb/quipu/internal/network/peer"
)

// TestPeerAddr checks that a node advertises its configured host name rather than the resolved
// address, and that undialable addresses (want == "") are rejected.
func TestPeerAddr(t *testing.T) {
	for _, c := range []struct{ listen, advertise, want string }{
		{"n1:7400", "", "n1:7400"},
		{"127.0.0.1:0", "", "bound"},
		{"0.0.0.0:7400", "n1:7400", "n1:7400"},
		{"0.0.0.0:7400", "", ""},
		{":7400", "", ""},
		{"n1", "", ""},
	} {
		cluster := Cluster{Peers: peer.Config{Listen: c.listen}, AdvertisePeer: c.advertise}
		if err := cluster.validate(); err != nil {
			if c.want != "" {
				t.Errorf("%+v: %v", c, err)
			}
			continue
		}
		if got := cluster.peerAddr("bound"); got != c.want {
			t.Errorf("listen %q, advertise %q: got %q, want %q", c.listen, c.advertise, got, c.want)
		}
	}
}
