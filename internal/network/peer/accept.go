package peer

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"
)

const (
	// maxHandshakes bounds the connections whose other side has not yet proved
	// itself. When there is one more, the oldest is closed: an honest one takes
	// milliseconds.
	maxHandshakes = 64
	// maxSenders bounds the peers that send to this node.
	maxSenders = 64
	// maxCalls bounds the calls that are answered at a time.
	maxCalls = 64
	// maxAccepted bounds all of them together.
	maxAccepted = maxHandshakes + maxSenders + maxCalls
	// maxReasonBytes bounds the text of a refusal.
	maxReasonBytes = 4 << 10
	// complaintPause: a stranger on the port must not fill the log.
	complaintPause = 10 * time.Second
)

// gate holds the connections that others have opened. Its fields are guarded by
// the transport's lock.
type gate struct {
	accepted map[net.Conn]struct{} // all of them
	waiting  []net.Conn            // not yet proved, oldest first
	senders  map[uint64]*sender
	calls    int

	complained time.Time
	unsaid     int // complaints since
}

// sender is a peer's connection, from which messages are received.
type sender struct {
	conn  net.Conn
	tally *tally
	ended chan struct{}
}

func newGate() gate {
	return gate{accepted: make(map[net.Conn]struct{}), senders: make(map[uint64]*sender)}
}

func (t *Transport) accept() {
	pause := firstPause
	for {
		conn, err := t.listener.Accept()
		if t.ctx.Err() != nil {
			if err == nil {
				conn.Close()
			}
			return
		}
		if err != nil { // no descriptors are left, mostly
			t.complain("no connection can be accepted", err)
			sleep(t.ctx, pause)
			pause = min(2*pause, refusedPause)
			continue
		}
		pause = firstPause
		if t.admit(conn) {
			t.tasks.Go(func() {
				defer t.forget(conn)
				if err := t.receive(conn); err != nil && t.ctx.Err() == nil {
					t.complain("closed a connection from "+conn.RemoteAddr().String(), err)
				}
			})
		}
	}
}

func sleep(ctx context.Context, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	<-ctx.Done()
}

func (t *Transport) admit(conn net.Conn) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.waiting) == maxHandshakes {
		t.waiting[0].Close()
		delete(t.accepted, t.waiting[0])
		t.waiting = slices.Delete(t.waiting, 0, 1)
	}
	if t.closed || len(t.accepted) == maxAccepted {
		conn.Close()
		return false
	}
	t.waiting = append(t.waiting, conn)
	t.accepted[conn] = struct{}{}
	return true
}

// proved takes a connection off the list of those that may be closed for others.
func (t *Transport) proved(conn net.Conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.waiting = slices.DeleteFunc(t.waiting, func(c net.Conn) bool { return c == conn })
}

func (t *Transport) forget(conn net.Conn) {
	conn.Close()
	t.proved(conn)
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.accepted, conn)
}

func (t *Transport) closeAccepted() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for conn := range t.accepted {
		conn.Close()
	}
}

// complain logs what is wrong on the port, but seldom.
func (t *Transport) complain(what string, err error) {
	t.mu.Lock()
	unsaid := t.unsaid
	quiet := time.Since(t.complained) < complaintPause
	if quiet {
		t.unsaid++
	} else {
		t.complained, t.unsaid = time.Now(), 0
	}
	t.mu.Unlock()
	if !quiet {
		t.Logger.Warn("peer port: "+what, "err", err, "unsaid", unsaid)
	}
}

// receive serves a connection that another node, or a stranger, has opened.
func (t *Transport) receive(conn net.Conn) error {
	conn.SetDeadline(time.Now().Add(t.HandshakeTimeout))
	tune(conn, t.WriteTimeout)
	s, err := t.verify(conn)
	switch {
	case err == io.EOF: // somebody looked whether the port is open
		return nil
	case err != nil:
		return fmt.Errorf("handshake: %w", err)
	}
	t.proved(conn)
	kind, first, err := s.in.next(MaxRequestBytes)
	if err != nil {
		return err
	}
	switch kind {
	case kindHello:
		return t.receiveMessages(s, first)
	case kindRequest:
		return t.answer(s, first)
	}
	return fmt.Errorf("unknown request %d", kind)
}

func (t *Transport) verify(conn net.Conn) (*session, error) {
	if t.server != nil {
		var err error
		if conn, err = startTLS(tls.Server(&records{Conn: conn}, t.server)); err != nil {
			return nil, err
		}
	}
	return listenerHandshake(conn, t.Token)
}

func (t *Transport) receiveMessages(s *session, hello []byte) error {
	if len(hello) > MaxHelloBytes {
		return refuse(s, fmt.Errorf("the hello has %d bytes, the limit is %d", len(hello), MaxHelloBytes))
	}
	from, err := t.handler.Greet(hello)
	if err != nil {
		return refuse(s, err)
	}
	me := &sender{conn: s.conn, ended: make(chan struct{})}
	if err := t.enter(from, me); err != nil {
		return err
	}
	defer t.leave(from, me)
	if err := s.write(kindAccepted, nil); err != nil {
		return err
	}
	s.noDeadline()
	if l := find(*t.peers.Load(), from); l != nil {
		l.heard()
	}
	for {
		kind, payload, err := s.in.next(MaxMessageBytes)
		if err != nil {
			if errors.Is(err, errDamaged) || errors.Is(err, errTooLarge) {
				return err
			}
			return nil // the peer, or this node, has closed or lost it
		}
		me.tally.received(len(payload))
		t.handler.Receive(from, kind, payload, s.in.more())
	}
}

func refuse(s *session, reason error) error {
	if err := s.write(kindRefused, reasonText(reason)); err != nil {
		return err
	}
	return fmt.Errorf("refused: %w", reason)
}

func reasonText(reason error) []byte {
	text := reason.Error()
	return []byte(text[:min(len(text), maxReasonBytes)])
}

// enter makes s the only connection from which messages of the peer are
// received. A former one is closed; if its last message is still being worked
// on for long, the new one fails, and the peer tries again.
func (t *Transport) enter(from uint64, s *sender) error {
	timeout := time.NewTimer(t.HandshakeTimeout)
	defer timeout.Stop()
	for {
		t.mu.Lock()
		former := t.senders[from]
		if former == nil {
			defer t.mu.Unlock()
			if len(t.senders) == maxSenders {
				return fmt.Errorf("%d nodes send to this one already", maxSenders)
			}
			if l := find(*t.peers.Load(), from); l != nil {
				s.tally = l.tally
			} else {
				s.tally = new(tally)
			}
			t.senders[from] = s
			return nil
		}
		t.mu.Unlock()
		former.conn.Close()
		select {
		case <-former.ended:
		case <-timeout.C:
			return fmt.Errorf("node %d has connected anew while its last message is worked on", from)
		case <-t.ctx.Done():
			return t.ctx.Err()
		}
	}
}

func (t *Transport) leave(from uint64, s *sender) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.senders, from)
	close(s.ended)
}
