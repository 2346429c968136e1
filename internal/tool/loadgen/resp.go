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

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
)

// respSender pipelines INCR commands on one Redis protocol connection, and reconnects after an I/O
// error. It only understands single-line replies.
type respSender struct {
	cfg  *Config
	ids  *quipu.IDSource // nil if request IDs are disabled
	conn net.Conn        // nil while disconnected
	in   *bufio.Reader
	out  []byte
}

func dialRESP(ctx context.Context, cfg *Config) (*respSender, error) {
	r := &respSender{cfg: cfg}
	if cfg.RequestIDs {
		r.ids = quipu.NewIDSource(nil)
	}
	return r, r.dial(ctx)
}

func (r *respSender) dial(ctx context.Context) error {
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
func (r *respSender) expectOK(command, arg string) error {
	r.out = appendCommand(r.out[:0], command, arg)
	_, err := r.conn.Write(r.out)
	var reply string
	if err == nil {
		reply, err = r.readReply()
	}
	if err == nil && reply != "+OK" {
		err = errors.New(command + ": " + reply)
	}
	if err != nil {
		r.close()
	}
	return err
}

func (r *respSender) close() {
	if r.conn != nil {
		r.conn.Close()
		r.conn = nil
	}
}

func (r *respSender) readReply() (string, error) {
	r.conn.SetReadDeadline(time.Now().Add(30 * time.Second))
	line, err := r.in.ReadString('\n')
	return strings.TrimSuffix(line, "\r\n"), err
}

func (r *respSender) add(ctx context.Context, names []string) (acknowledged, rejected int, err error) {
	if r.conn == nil {
		if err := r.dial(ctx); err != nil {
			return 0, len(names), err
		}
	}
	r.out = r.out[:0]
	for _, name := range names {
		if r.ids != nil {
			r.out = appendCommand(r.out, "QUIPU.ONCE", r.ids.Next().String(), "INCR", name)
		} else {
			r.out = appendCommand(r.out, "INCR", name)
		}
	}
	if _, err := r.conn.Write(r.out); err != nil {
		r.close()
		return 0, 0, err
	}

	for range names {
		reply, readErr := r.readReply()
		switch {
		case readErr != nil:
			r.close()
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
