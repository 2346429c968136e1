package loadgen

import (
	"bufio"
	"context"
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
	addr, tenant string
	ids          *quipu.IDSource // nil if request IDs are disabled
	conn         net.Conn        // nil while disconnected
	in           *bufio.Reader
	out          []byte
}

func dialRESP(ctx context.Context, addr, tenant string, ids bool) (*respSender, error) {
	r := &respSender{addr: addr, tenant: tenant}
	if ids {
		r.ids = quipu.NewIDSource(nil)
	}
	return r, r.dial(ctx)
}

func (r *respSender) dial(ctx context.Context) error {
	conn, err := (&net.Dialer{Timeout: 5 * time.Second}).DialContext(ctx, "tcp", r.addr)
	if err != nil {
		return fmt.Errorf("%w at %s: %w", client.ErrNoServer, r.addr, err)
	}
	r.conn, r.in = conn, bufio.NewReaderSize(conn, 64<<10)
	r.out = appendCommand(r.out[:0], "SELECT", r.tenant)
	if _, err := conn.Write(r.out); err != nil {
		r.close()
		return err
	}
	reply, err := r.readReply()
	if err == nil && reply != "+OK" {
		err = errors.New("SELECT: " + reply)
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
