// Package freeport finds free loopback ports for processes that will listen on them later, possibly
// across restarts.
//
// Listening on port 0 is not enough. It picks from the ephemeral range, so any outgoing connection
// could take the port before the process starts. This package picks ports below that range. On Linux
// it also reserves each port until the calling process exits, so that no other user of this package
// gets the same port.
package freeport

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"runtime"
	"strconv"
	"sync"
	"syscall"
)

const (
	firstPort = 10_000
	// endPort is the default start of the ephemeral range on Linux. Other systems start higher.
	endPort = 32_768
	// maxAttempts limits the number of random ports or blocks that are tried.
	maxAttempts = 1000
)

// Listen listens on a free port.
func Listen() (net.Listener, error) {
	var err error
	for range maxAttempts {
		port := firstPort + rand.IntN(endPort-firstPort)
		if err = reserve(port); err != nil {
			continue
		}
		var l net.Listener
		if l, err = listen(port); !errors.Is(err, syscall.EADDRINUSE) {
			return l, err
		}
	}
	return nil, err
}

// Addr returns a loopback address with a free port.
func Addr() (string, error) {
	l, err := Listen()
	if err != nil {
		return "", err
	}
	return l.Addr().String(), l.Close()
}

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
		l, err := listen(port)
		if err != nil {
			return err
		}
		l.Close()
	}
	return nil
}

func listen(port int) (net.Listener, error) {
	return net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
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
