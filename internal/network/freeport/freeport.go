// Package freeport finds ports of the loopback interface on which another process is
// to listen a moment later, and perhaps again after a restart.
//
// Port 0 would have the system choose one from the range out of which it also takes
// the ports of outgoing connections: any connection made in between may have it. These
// ports lie below that range. A port found stays with the process that asked, until that
// ends: on Linux no other process finds it here meanwhile.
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
	first = 10_000
	// end is where Linux' range of outgoing connections begins, unless it was changed;
	// other systems' begin later.
	end = 32_768
)

// Listen listens on a free port.
func Listen() (net.Listener, error) {
	var err error
	for range 1000 {
		port := first + rand.IntN(end-first)
		if err = hold(port); err != nil {
			continue
		}
		var l net.Listener
		if l, err = listen(port); !errors.Is(err, syscall.EADDRINUSE) {
			return l, err
		}
	}
	return nil, err
}

// Addr returns an address on which nobody listens.
func Addr() (string, error) {
	l, err := Listen()
	if err != nil {
		return "", err
	}
	return l.Addr().String(), l.Close()
}

// Block returns the first of n ports in a row on which nobody listens.
func Block(n int) (int, error) {
	var err error
	for range 1000 {
		base := first + rand.IntN(end-first-n)
		if err = holdAll(base, n); err == nil {
			return base, nil
		}
	}
	return 0, fmt.Errorf("no %d free ports in a row: %w", n, err)
}

func holdAll(base, n int) error {
	for port := base; port < base+n; port++ {
		if err := hold(port); err != nil {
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
	// held keeps the sockets that stand for ports from being collected.
	held []net.Listener
)

// hold fails if this or another process has found the port before. What tells is a
// socket of the abstract namespace, which Linux keeps apart for each network namespace,
// as it does ports, and which leaves nothing behind.
func hold(port int) error {
	if runtime.GOOS != "linux" {
		return nil
	}
	l, err := net.Listen("unix", "@quipu/port/"+strconv.Itoa(port))
	if err != nil {
		return err
	}
	mu.Lock()
	defer mu.Unlock()
	held = append(held, l)
	return nil
}
