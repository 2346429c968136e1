// Package backlog keeps the kernel's accept queue from prolonging an overload.
//
// That queue holds thousands of connections, first in, first out. If a slow server lets it fill, each client gives up
// before its turn, and its retry joins the end of the queue. The server then works only for clients that have left.
package backlog

import (
	"math"
	"net"
	"sync"
	"syscall"
	"time"
)

const (
	// The queue is short from when a connection has waited for longWait, until all waits have been below shortWait
	// for calmPeriod. Clients that find it full repeat their SYN, which costs the server's process nothing.
	longWait    = 250 * time.Millisecond
	shortWait   = 20 * time.Millisecond
	calmPeriod  = 500 * time.Millisecond
	shortLength = 8
	fullLength  = math.MaxUint16 // the kernel lowers this to its maximum, which is what package net uses

	// abandonedWait is the wait after which a closed connection counts as abandoned. Before that, its client may just have
	// closed the sending side, as nc does.
	abandonedWait = 900 * time.Millisecond
)

// Listener shortens the accept queue while connections wait in it for long, and discards those whose clients have given
// up. Only Linux reports that wait. A Listener is safe for concurrent use.
type Listener struct {
	net.Listener

	mu        sync.Mutex
	slowUntil time.Time // calmPeriod after the last wait that keeps the queue short
	held      bool      // see HoldShort
	short     bool
}

// Accept returns the next connection that has not been abandoned.
func (l *Listener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		wait, closed := inspect(c)
		l.recordWait(wait)
		if !isAbandoned(wait, closed) {
			return c, nil
		}
		c.Close()
	}
}

// WasAbandoned reports whether the client of an accepted connection has closed it after a long wait for a response.
// Input that waits in the kernel can still be read after that. Only Linux reports it.
func WasAbandoned(c net.Conn) bool { return isAbandoned(inspect(c)) }

func isAbandoned(wait time.Duration, closed bool) bool { return closed && wait >= abandonedWait }

// HoldShort keeps the queue short regardless of the wait, until it is called with false.
func (l *Listener) HoldShort(hold bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.held = hold
	l.resize()
}

func (l *Listener) recordWait(wait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now := time.Now(); wait >= longWait || wait >= shortWait && now.Before(l.slowUntil) {
		l.slowUntil = now.Add(calmPeriod)
	}
	l.resize()
}

// resize sets the length of the queue. Connections that are already queued stay there. l.mu must be held.
func (l *Listener) resize() {
	short := l.held || time.Now().Before(l.slowUntil)
	if short == l.short {
		return
	}
	l.short = short
	length := fullLength
	if l.short {
		length = shortLength
	}
	control(l.Listener, func(fd int) { _ = syscall.Listen(fd, length) }) // cannot fail on a socket that is listening
}

// control calls f with the file descriptor of a connection or listener, if it has one and is open.
func control(socket any, f func(fd int)) {
	if c, ok := socket.(syscall.Conn); ok {
		if raw, err := c.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { f(int(fd)) })
		}
	}
}
