package node

import (
	"testing"

	"github.com/quipudb/quipu/internal/network/peer"
)

// TestPeerAddr: other nodes are told the name that was given, not what it meant at
// the start.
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
			t.Errorf("%+v: %q", c, got)
		}
	}
}
