package cli

import (
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/network/tlsconfig"
)

// systemdNotifier reports the node's state to systemd; see sd_notify(3). It ignores errors, because
// systemd's own timeouts handle missing notifications.
type systemdNotifier struct {
	conn     net.Conn      // nil if not running under systemd
	watchdog time.Duration // watchdog timeout, or 0 if disabled
	started  sync.Once
}

func newSystemdNotifier() *systemdNotifier {
	n := new(systemdNotifier)
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return n
	}
	n.conn, _ = net.Dial("unixgram", socket) // Dial maps a leading @ to the abstract namespace
	if us, err := strconv.ParseInt(os.Getenv("WATCHDOG_USEC"), 10, 64); err == nil {
		n.watchdog = time.Duration(us) * time.Microsecond
	}
	return n
}

func (n *systemdNotifier) notify(state string) {
	if n.conn != nil {
		_, _ = io.WriteString(n.conn, state) // systemd acts on a missing message
	}
}

// runWatchdog sends watchdog keep-alives for as long as /livez at baseURL succeeds. It returns when
// ctx is canceled.
func (n *systemdNotifier) runWatchdog(ctx context.Context, baseURL string) {
	if n.conn == nil || n.watchdog <= 0 {
		return
	}
	period := n.watchdog / 3
	// Reuse one connection, so that a node at its connection limit is not considered dead.
	client := &http.Client{Timeout: period, Transport: &http.Transport{TLSClientConfig: tlsconfig.Probe()}}
	defer client.CloseIdleConnections()
	for range background.Every(ctx, period) {
		if resp, err := client.Get(baseURL + "/livez"); err == nil {
			_, _ = io.Copy(io.Discard, resp.Body) // only the status matters
			resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				n.notify("WATCHDOG=1")
			}
		}
	}
}
