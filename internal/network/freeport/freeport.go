// Package freeport finds free loopback ports for processes that will listen on them later, possibly
// across restarts.
//
// Listening on port 0 is not enough. It picks from the ephemeral range, so any outgoing connection
// could take the port before the process starts. This package picks ports below that range. On Linux
// it also reserves each port until the calling process exits, so that no other user of this package
// gets the same port.
package freeport

import (
	"fmt"
	"math/rand/v2"
	"net"
	"runtime"
	"strconv"
	"sync"
)

const (
	firstPort = 10_000
	// endPort is the default start of the ephemeral range on Linux. Other systems start higher.
	endPort = 32_768
	// maxAttempts limits the number of random blocks that are tried.
	maxAttempts = 1000
)

// Addr returns a loopback address with a free port.
func Addr() (string, error) {
	port, err := Block(1)
	return loopback(port), err
}

func loopback(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

// Block returns the first of n consecutive free ports.
func Block(n int) (int, error) {
	var err error
	for range maxAttempts {
		base := firstPort + rand.IntN(endPort-firstPort-n)
		if err = reserveAll(base, n); err == nil {
			return base, nil
		}
	}
	return 0, fmt.Errorf("find %d consecutive free ports: %w", n, err)
}

func reserveAll(base, n int) error {
	for port := base; port < base+n; port++ {
		if err := reserve(port); err != nil {
			return err
		}
		l, err := net.Listen("tcp", loopback(port))
		if err != nil {
			return err
		}
		l.Close()
	}
	return nil
}

var (
	mu sync.Mutex
	// reservations keeps the reservation sockets from being closed by the garbage collector.
	reservations []net.Listener
)

// reserve fails if any process has already reserved the port. A reservation is an abstract Unix
// socket, which is scoped to the network namespace like a port and disappears with the process.
func reserve(port int) error {
	if runtime.GOOS != "linux" {
		return nil
	}
	l, err := net.Listen("unix", "@quipu/port/"+strconv.Itoa(port))
	if err != nil {
		return err
	}
	mu.Lock()
	defer mu.Unlock()
	reservations = append(reservations, l)
	return nil
}
