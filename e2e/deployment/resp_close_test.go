//go:build integration

package deployment

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
	lbconfig "github.com/quipudb/quipu/internal/balancer"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// TestRESPCloseThroughHAProxy checks that a node discards the commands of a connection that HAProxy has given up,
// and that a graceful close loses neither commands nor replies.
func TestRESPCloseThroughHAProxy(t *testing.T) {
	t.Parallel()
	for name, flags := range map[string][]string{"loop": nil, "portable": {"--portable-resp"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := e2e.NewServer(t)
			s.Start(flags...)
			addr := startRESPBalancer(s)

			halfClosed := dialIncrPipeline(t, addr, "half-closed")
			halfClosed.send("")
			halfClosed.CloseWrite()
			halfClosed.checkReplies("")

			quit := dialIncrPipeline(t, addr, "quit")
			quit.send("QUIT\r\n")
			quit.checkReplies("+OK\r\n")

			forgotten := dialIncrPipeline(t, addr, "forgotten")
			forgotten.send("")
			forgotten.Close()
			forgotten.waitUntilCounted(s)

			// Of two connections to a paused node, HAProxy gives up one. The other is direct, and closes gracefully.
			abandoned := dialIncrPipeline(t, addr, "abandoned")
			patient := dialIncrPipeline(t, s.RESPAddr, "patient")
			s.Freeze()
			abandoned.send("")
			patient.send("")
			patient.CloseWrite()
			if got, err := io.ReadAll(abandoned); len(got) > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
				t.Fatalf("got %q, %v; want HAProxy to close the connection", got, err)
			}
			// HAProxy may close the side of the node after that of the client.
			time.Sleep(time.Second)
			s.Signal(syscall.SIGCONT)
			patient.checkReplies("")
			poll.Until(t, "the node to finish both connections", func() bool {
				c := dialIncrPipeline(t, s.RESPAddr, "")
				defer c.Close()
				io.WriteString(c, "INFO clients\r\nQUIT\r\n")
				info, _ := io.ReadAll(c)
				return strings.Contains(string(info), "connected_clients:1\r\n")
			})
			if got := s.Get("abandoned"); got != 0 {
				t.Errorf("the resumed node ran %d abandoned commands, want 0", got)
			}

			stopped := dialIncrPipeline(t, addr, "stopped")
			stopped.send("")
			stopped.waitUntilCounted(s)
			s.Stop()
			stopped.checkReplies("")
		})
	}
}

// startRESPBalancer runs HAProxy in front of s until the test ends, and returns its RESP address.
func startRESPBalancer(s *e2e.Server) string {
	t := s.T
	config := lbconfig.Config{
		HTTP: e2e.FreeAddr(t), RESP: e2e.FreeAddr(t), Foreground: true, ControlSocket: filepath.Join(t.TempDir(), "s"),
		Nodes: []lbconfig.Node{{Name: s.Name, HTTP: s.HTTPAddr, RESP: s.RESPAddr}},
	}
	text, err := config.HAProxy()
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "haproxy.cfg")
	if err := os.WriteFile(path, text, 0o644); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("haproxy", "-db", "-f", path)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
	// HAProxy marks a node down at once if its first check fails, so wait until one has passed.
	e2e.WaitFor(t, "HAProxy to check the node", func() error {
		c, err := net.Dial("unix", config.ControlSocket)
		if err != nil {
			return err
		}
		defer c.Close()
		io.WriteString(c, "show stat\n")
		if stats, _ := io.ReadAll(c); !regexp.MustCompile(`\nresp,.*L7OK`).Match(stats) {
			return fmt.Errorf("got statistics %s", stats)
		}
		return nil
	})
	return config.RESP
}

// incrPipeline is a RESP connection that increments a counter incrPipelineLength times.
type incrPipeline struct {
	*net.TCPConn
	t       *testing.T
	counter string
}

// incrPipelineLength keeps a pipeline within the node's first read. A longer one can be cut short if its client has
// closed the connection, because the first replies cause a reset.
const incrPipelineLength = 100

// dialIncrPipeline returns a connection that a node has accepted.
func dialIncrPipeline(t *testing.T, addr, counter string) *incrPipeline {
	t.Helper()
	c, err := e2e.DialTCP(addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(e2e.WaitTimeout))
	io.WriteString(c, "ECHO a\r\n")
	if _, err := io.ReadFull(c, make([]byte, len("$1\r\na\r\n"))); err != nil {
		t.Fatal(err)
	}
	return &incrPipeline{c.(*net.TCPConn), t, counter}
}

// send sends the increments, followed by suffix.
func (p *incrPipeline) send(suffix string) {
	p.t.Helper()
	if _, err := io.WriteString(p, strings.Repeat("INCR "+p.counter+"\r\n", incrPipelineLength)+suffix); err != nil {
		p.t.Fatal(err)
	}
}

// checkReplies checks that the connection delivers the increments' replies and suffix, and then ends.
func (p *incrPipeline) checkReplies(suffix string) {
	p.t.Helper()
	var want strings.Builder
	for i := range incrPipelineLength {
		fmt.Fprintf(&want, ":%d\r\n", i+1)
	}
	if got, err := io.ReadAll(p); string(got) != want.String()+suffix || errors.Is(err, os.ErrDeadlineExceeded) {
		p.t.Fatalf("%s: got %q, %v; want all replies", p.counter, got, err)
	}
}

func (p *incrPipeline) waitUntilCounted(s *e2e.Server) {
	p.t.Helper()
	poll.Until(p.t, "all increments of "+p.counter, func() bool { return s.Get(p.counter) == incrPipelineLength })
}
