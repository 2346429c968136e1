package freeport

import (
	"net"
	"testing"
)

func TestAddr(t *testing.T) {
	addr, err := Addr()
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if port := l.Addr().(*net.TCPAddr).Port; port < firstPort || port >= endPort {
		t.Errorf("got port %d, want a port in [%d, %d)", port, firstPort, endPort)
	}
}
