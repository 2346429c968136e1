package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/bench/internal/measure"
)

// A workload is a kind of write that increases the value of one name by 1.
type workload struct {
	name string
	// appendWrite appends a write to the given name, as a RESP array.
	appendWrite func(dst []byte, name int) []byte
	// read is the command that returns the value of a name.
	read string
}

var (
	plainAdds = workload{"plain", appendIncr, "GET"}
	uuid7Adds = workload{"uuid7", func(dst []byte, name int) []byte {
		return appendIncrOnce(dst, name, uint64(time.Now().UnixMilli())<<16|7<<12|rand.Uint64N(1<<12))
	}, "GET"}
	uuid4Adds = workload{"uuid4", func(dst []byte, name int) []byte {
		return appendIncrOnce(dst, name, rand.Uint64()&^(15<<12)|4<<12)
	}, "GET"}
	newItems = workload{"items", func(dst []byte, name int) []byte {
		dst = appendNameArg(append(dst, "*3\r\n$4\r\nSADD\r\n"...), name)
		var item [8]byte
		binary.BigEndian.PutUint64(item[:], rand.Uint64())
		return append(hex.AppendEncode(append(dst, "$16\r\n"...), item[:]), "\r\n"...)
	}, "SCARD"}
)

func appendIncr(dst []byte, name int) []byte {
	return appendNameArg(append(dst, "*2\r\n$4\r\nINCR\r\n"...), name)
}

// appendIncrOnce appends an add whose request ID is a UUID (RFC 9562) with the given upper half.
func appendIncrOnce(dst []byte, name int, upper uint64) []byte {
	var id [16]byte
	const variant = 0b10 << 62
	binary.BigEndian.PutUint64(id[:], upper)
	binary.BigEndian.PutUint64(id[8:], variant|rand.Uint64()>>2)
	dst = hex.AppendEncode(append(dst, "*4\r\n$10\r\nQUIPU.ONCE\r\n$36\r\n"...), id[:4])
	for _, group := range [...][]byte{id[4:6], id[6:8], id[8:10], id[10:]} {
		dst = hex.AppendEncode(append(dst, '-'), group)
	}
	return appendNameArg(append(dst, "\r\n$4\r\nINCR\r\n"...), name)
}

// appendName appends the 11-byte name with the given index, which must be below 900 million.
func appendName(dst []byte, name int) []byte {
	return strconv.AppendInt(append(dst, "n:"...), 100_000_000+int64(name), 10)
}

func appendNameArg(dst []byte, name int) []byte {
	return append(appendName(append(dst, "$11\r\n"...), name), "\r\n"...)
}

// respLoad sends a workload over pipelined RESP connections, and records the expected values. Each
// client serves one tenant, and sends each pipeline to a random node, as a load balancer would.
type respLoad struct {
	workload
	nodes          []*measure.Node
	tenants        []*tenant
	clients, depth int
	// nextName returns the index of the name for a write, or -1 to end the run.
	nextName func() int
	// onReply, if not nil, is called after each pipeline in which a write succeeded.
	onReply func(tenant int)
	// failed counts the writes that were rejected or have an unknown outcome.
	failed atomic.Int64
}

// tenant counts the writes to each name, by outcome.
type tenant struct {
	name           string
	acked, unknown []atomic.Int32
}

// newRESPLoad returns a load that writes to random names, with the given number of names per tenant.
func newRESPLoad(w workload, nodes []*measure.Node, tenants, names int) *respLoad {
	const minClients = 32
	l := &respLoad{workload: w, nodes: nodes, clients: max(minClients, tenants)}
	l.depth = inFlight / l.clients
	l.nextName = func() int { return rand.IntN(names) }
	for i := range tenants {
		l.tenants = append(l.tenants, &tenant{
			name: fmt.Sprint(w.name, "-", i), acked: make([]atomic.Int32, names), unknown: make([]atomic.Int32, names),
		})
	}
	return l
}

// inOrder returns a function for respLoad.nextName that yields each of n names once, and a function that
// returns the number of names yielded so far.
func inOrder(n int) (nextName, yielded func() int) {
	var next atomic.Int64
	nextName = func() int {
		if name := int(next.Add(1)) - 1; name < n {
			return name
		}
		return -1
	}
	return nextName, func() int { return min(int(next.Load()), n) }
}

// createNames writes once to each name of a load with one tenant. Otherwise a slow store would spend
// all its rounds on creating names.
func (l *respLoad) createNames(ctx context.Context) error {
	w, nextName := l.workload, l.nextName
	defer func() { l.workload, l.nextName = w, nextName }()
	if w.read == plainAdds.read {
		l.workload = plainAdds // the fastest way to create a counter
	}
	l.nextName, _ = inOrder(len(l.tenants[0].acked))
	_, err := l.run(ctx, time.Minute)
	return err
}

func (l *respLoad) run(ctx context.Context, length time.Duration) (int64, error) {
	var acked atomic.Int64
	end := time.Now().Add(length)
	group, ctx := errgroup.WithContext(ctx)
	for i := range l.clients {
		group.Go(func() error { return l.runClient(ctx, i%len(l.tenants), end, &acked) })
	}
	err := group.Wait()
	return acked.Load(), err
}

func (l *respLoad) runClient(ctx context.Context, tenant int, end time.Time, total *atomic.Int64) error {
	conns := make([]*conn, len(l.nodes))
	for i, node := range l.nodes {
		c, err := dial(node.RESP, l.tenants[tenant].name)
		if err != nil {
			return err
		}
		defer c.Close()
		conns[i] = c
	}
	var request []byte
	var names []int
	for ctx.Err() == nil && time.Now().Before(end) {
		request, names = request[:0], names[:0]
		for range l.depth {
			if name := l.nextName(); name >= 0 {
				request, names = l.appendWrite(request, name), append(names, name)
			}
		}
		if len(names) == 0 {
			break
		}
		acked, err := l.send(conns[rand.IntN(len(conns))], request, l.tenants[tenant], names)
		if err != nil {
			return err
		}
		total.Add(acked)
		if acked > 0 && l.onReply != nil {
			l.onReply(tenant)
		}
	}
	return ctx.Err()
}

// send sends one pipeline of writes to the given names, and records their outcomes.
func (l *respLoad) send(c *conn, request []byte, t *tenant, names []int) (acked int64, err error) {
	if err := c.send(request); err != nil {
		return 0, err
	}
	for _, name := range names {
		reply, err := c.readLine()
		if err != nil {
			return 0, err
		}
		switch {
		case bytes.HasPrefix(reply, []byte(":")):
			t.acked[name].Add(1)
			acked++
			continue
		case bytes.HasPrefix(reply, []byte("-UNKNOWN")):
			t.unknown[name].Add(1)
		case !isTemporary(reply):
			return 0, fmt.Errorf("unexpected reply %q", reply)
		}
		if l.failed.Add(1) == 1 {
			log.Printf("%s: first failed write: %s", t.name, reply)
		}
	}
	return acked, nil
}

func isTemporary(reply []byte) bool {
	return bytes.HasPrefix(reply, []byte("-TRYAGAIN")) || bytes.HasPrefix(reply, []byte("-BUSY"))
}

// verify compares the stored values with the recorded outcomes. In a large tenant, it reads a sample.
func (l *respLoad) verify(ctx context.Context) error {
	if failed := l.failed.Load(); failed > 0 {
		log.Printf("%s: %d writes failed", l.name, failed)
	}
	const maxNames, namesPerPipeline = 50_000, 100
	for _, t := range l.tenants {
		var names []int
		for name := 0; name < len(t.acked); name += 1 + len(t.acked)/maxNames {
			names = append(names, name)
		}
		c, err := dial(l.nodes[0].RESP, t.name)
		if err != nil {
			return err
		}
		for chunk := range slices.Chunk(names, namesPerPipeline) {
			if err = cmp.Or(ctx.Err(), l.verifyNames(c, t, chunk)); err != nil {
				break
			}
		}
		c.Close()
		if err != nil {
			return fmt.Errorf("tenant %s: %w", t.name, err)
		}
	}
	return nil
}

func (l *respLoad) verifyNames(c *conn, t *tenant, names []int) error {
	var request []byte
	for _, name := range names {
		request = fmt.Appendf(request, "%s %s\r\n", l.read, appendName(nil, name))
	}
	if err := c.send(request); err != nil {
		return err
	}
	for _, name := range names {
		value, err := c.readInt()
		if err != nil {
			return err
		}
		acked, unknown := int(t.acked[name].Load()), int(t.unknown[name].Load())
		if value < acked || value > acked+unknown {
			return fmt.Errorf("%s is %d after %d acknowledged and %d unknown writes", appendName(nil, name), value, acked, unknown)
		}
	}
	return nil
}

// conn is a minimal RESP client. A client library would use more CPU time than the node.
type conn struct {
	net.Conn
	in *bufio.Reader
}

func dial(addr, tenant string) (*conn, error) {
	tcp, err := net.Dial("tcp", addr)
	if err != nil {
		return nil, err
	}
	c := &conn{tcp, bufio.NewReader(tcp)}
	var reply []byte
	if err = c.send([]byte("SELECT " + tenant + "\r\n")); err == nil {
		reply, err = c.readLine()
	}
	if err == nil && string(reply) != "+OK" {
		err = fmt.Errorf("SELECT: unexpected reply %q", reply)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// send writes a pipeline, and allows a minute for its replies.
func (c *conn) send(request []byte) error {
	c.SetDeadline(time.Now().Add(time.Minute))
	_, err := c.Write(request)
	return err
}

// readLine returns a line, which is valid until the next read.
func (c *conn) readLine() ([]byte, error) {
	line, err := c.in.ReadSlice('\n')
	return bytes.TrimSuffix(line, []byte("\r\n")), err
}

// readInt reads an integer, a string that holds an integer, or nil, which counts as 0.
func (c *conn) readInt() (int, error) {
	line, err := c.readLine()
	if err != nil || string(line) == "$-1" {
		return 0, err
	}
	if bytes.HasPrefix(line, []byte("$")) {
		if line, err = c.readLine(); err != nil {
			return 0, err
		}
	}
	return strconv.Atoi(string(bytes.TrimPrefix(line, []byte(":"))))
}
