package loadgen

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/internal/store"
)

// RESPConn pipelines writes on one Redis protocol connection, and reconnects after an I/O error. The
// commands must have integer replies. It uses far less CPU time than a client library.
type RESPConn struct {
	cfg    *Config
	conn   net.Conn // nil while disconnected
	in     *bufio.Reader
	out    []byte
	queued int // commands in out
}

// DialRESP connects to cfg.RESPAddr. It also uses cfg.RESPTLS, cfg.Token and cfg.Tenant.
func DialRESP(ctx context.Context, cfg *Config) (*RESPConn, error) {
	r := &RESPConn{cfg: cfg}
	return r, r.dial(ctx)
}

func (r *RESPConn) dial(ctx context.Context) error {
	dialer := &net.Dialer{Timeout: 5 * time.Second}
	dial := dialer.DialContext
	if r.cfg.RESPTLS != nil {
		dial = (&tls.Dialer{NetDialer: dialer, Config: r.cfg.RESPTLS}).DialContext
	}
	conn, err := dial(ctx, "tcp", r.cfg.RESPAddr)
	if err != nil {
		return fmt.Errorf("%w at %s: %w", client.ErrNoServer, r.cfg.RESPAddr, err)
	}
	r.conn, r.in = conn, bufio.NewReaderSize(conn, 64<<10)
	if r.cfg.Token != "" {
		if err := r.expectOK("AUTH", r.cfg.Token); err != nil {
			// A server that does not know AUTH repeats its argument.
			return errors.New(strings.ReplaceAll(err.Error(), r.cfg.Token, "[token]"))
		}
	}
	return r.expectOK("SELECT", r.cfg.Tenant)
}

// expectOK sends a command, and closes the connection unless the reply is OK.
func (r *RESPConn) expectOK(command, arg string) error {
	_, err := r.conn.Write(appendCommand(nil, command, arg))
	var reply string
	if err == nil {
		reply, err = r.readReply()
	}
	if err == nil && reply != "+OK" {
		err = errors.New(command + ": " + reply)
	}
	if err != nil {
		r.Close()
	}
	return err
}

// Close closes the connection.
func (r *RESPConn) Close() {
	if r.conn != nil {
		r.conn.Close()
		r.conn = nil
	}
}

func (r *RESPConn) readReply() (string, error) {
	if r.in.Buffered() == 0 {
		if err := r.conn.SetReadDeadline(time.Now().Add(30 * time.Second)); err != nil {
			return "", err
		}
	}
	line, err := r.in.ReadString('\n')
	return strings.TrimSuffix(line, "\r\n"), err
}

// Queue adds a command to the next pipeline.
func (r *RESPConn) Queue(args ...string) {
	r.out = appendCommand(r.out, args...)
	r.queued++
}

// Flush sends the queued commands, and returns the numbers of commands that were applied and not applied.
// The outcome of the remaining commands is unknown.
func (r *RESPConn) Flush(ctx context.Context) (acknowledged, rejected int, err error) {
	pipeline, commands := r.out, r.queued
	r.out, r.queued = r.out[:0], 0
	if r.conn == nil {
		if err := r.dial(ctx); err != nil {
			return 0, commands, err
		}
	}
	if _, err := r.conn.Write(pipeline); err != nil {
		r.Close()
		return 0, 0, err
	}

	for range commands {
		reply, readErr := r.readReply()
		switch {
		case readErr != nil:
			r.Close()
			return acknowledged, rejected, readErr
		case strings.HasPrefix(reply, ":"): // an integer reply
			acknowledged++
		default:
			err = errors.New(reply)
			if !strings.HasPrefix(reply, "-UNKNOWN") {
				rejected++
			}
		}
	}
	return acknowledged, rejected, err
}

// appendCommand appends args to dst as a RESP array of bulk strings.
func appendCommand(dst []byte, args ...string) []byte {
	dst = strconv.AppendInt(append(dst, '*'), int64(len(args)), 10)
	for _, a := range args {
		dst = strconv.AppendInt(append(dst, "\r\n$"...), int64(len(a)), 10)
		dst = append(append(dst, "\r\n"...), a...)
	}
	return append(dst, "\r\n"...)
}

// respSender sends each batch of adds as one pipeline of INCR commands.
type respSender struct {
	*RESPConn
	ids *store.IDSource
}

func (s respSender) add(ctx context.Context, names []string) (acknowledged, rejected int, err error) {
	for _, name := range names {
		if s.cfg.RequestIDs {
			s.Queue("QUIPU.ONCE", s.ids.Next().String(), "INCR", name)
		} else {
			s.Queue("INCR", name)
		}
	}
	return s.Flush(ctx)
}
