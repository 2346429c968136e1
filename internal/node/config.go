package node

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/lease/detection"
	"github.com/quipudb/quipu/internal/limit"
)

// Config is what a Node is made of. NodeName, and DataDir or Database, are required; a zero
// value elsewhere means the default.
type Config struct {
	// DataDir is the data folder, NodeName the node it belongs to.
	DataDir  string
	NodeName string
	// HTTPAddr and RESPAddr are the addresses to listen on.
	HTTPAddr, RESPAddr string
	// Flush lets clients of the Redis protocol remove everything (FLUSHDB,
	// FLUSHALL).
	Flush bool
	// Window is how long request ids are remembered, SkewAllowance how far
	// ahead they may be, Deadline how long a caller waits.
	Window, SkewAllowance, Deadline time.Duration
	// CacheBytes bounds what is kept hot in memory, SegmentBytes is the size of
	// a log segment, FreeSpaceFloorBytes the free space below which writes are
	// refused.
	CacheBytes, SegmentBytes, FreeSpaceFloorBytes int64
	// PortableRESP serves the Redis protocol with a goroutine a connection
	// instead of an event loop.
	PortableRESP bool
	// Database is where the node counts instead of a data folder, nil for the embedded
	// store. Then nothing that concerns folder, log or cluster means anything but the addresses
	// to advertise.
	Database *Database
	// Cluster says how the node reaches others.
	Cluster Cluster
	// Detection says what keeps the nodes' leases.
	Detection detection.Config
	// HealthInterval and DeadAfter are raftstore.Config's.
	HealthInterval time.Duration
	DeadAfter      int
	// ClockOffset is by how much the time of day is wrong on this node, for tests.
	ClockOffset time.Duration
	Logger      *slog.Logger
	Version     string
}

// Defaults of Config.
const (
	DefaultHTTPAddr = "127.0.0.1:8080"
	DefaultRESPAddr = "127.0.0.1:6380"
	// DefaultFreeSpaceFloorBytes leaves room for a checkpoint and for Pebble's
	// own work.
	DefaultFreeSpaceFloorBytes = 256 << 20
)

func (c *Config) validate() error {
	var errs []error
	if c.Database != nil && (c.Cluster.Peers.Listen != "" || len(c.Cluster.Join) > 0 || c.Cluster.Bootstrap) {
		errs = append(errs, fmt.Errorf("peer, join, bootstrap: nodes that count in %s don't connect to each other", c.Database.Kind))
	}
	if c.DataDir == "" && c.Database == nil {
		errs = append(errs, errors.New("data: no folder given"))
	}
	if err := validateNodeName(c.NodeName); err != nil {
		errs = append(errs, fmt.Errorf("node: %w", err))
	}
	if c.HTTPAddr == "" {
		c.HTTPAddr = DefaultHTTPAddr
	}
	if c.RESPAddr == "" {
		c.RESPAddr = DefaultRESPAddr
	}
	if c.Deadline == 0 {
		c.Deadline = limit.Deadline
	}
	if c.FreeSpaceFloorBytes == 0 {
		c.FreeSpaceFloorBytes = DefaultFreeSpaceFloorBytes
	}
	for _, d := range []struct {
		name  string
		value time.Duration
		least time.Duration
	}{
		{"window", cmp.Or(c.Window, limit.Window), time.Second},
		{"skew-allowance", c.SkewAllowance, 0},
		{"deadline", c.Deadline, time.Millisecond},
	} {
		if d.value < d.least {
			errs = append(errs, fmt.Errorf("%s: %v is below %v", d.name, d.value, d.least))
		}
	}
	for _, b := range []struct {
		name  string
		value int64
	}{
		{"cache", c.CacheBytes}, {"segment", c.SegmentBytes}, {"free-space-floor", c.FreeSpaceFloorBytes},
	} {
		if b.value < 0 {
			errs = append(errs, fmt.Errorf("%s: %d bytes is negative", b.name, b.value))
		}
	}
	if c.Cluster.Peers.Listen != "" {
		errs = append(errs, c.Cluster.Peers.Validate(), c.Cluster.validate())
	} else if len(c.Cluster.Join) > 0 || c.Cluster.Bootstrap {
		errs = append(errs, errors.New("join, bootstrap: they need an address for other nodes: give --peer"))
	}
	if c.Cluster.Bootstrap && len(c.Cluster.Join) == 0 {
		errs = append(errs, errors.New("bootstrap: without the other nodes' addresses nobody can be asked whether there is a cluster already: give --join"))
	}
	errs = append(errs, c.Detection.Validate())
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return errors.Join(errs...)
}

// maxNodeName bounds a node's name, in bytes, so that the names of its counters,
// "<node>/<figure>", are names; a host's full name is shorter.
const maxNodeName = 255

// validateNodeName checks a node's name. A slash would mix the counters of node
// "a" with those of node "a/b".
func validateNodeName(name string) error {
	if err := quipu.ValidateName(name); err != nil {
		return err
	}
	if len(name) > maxNodeName {
		return fmt.Errorf("name has %d bytes: the limit is %d", len(name), maxNodeName)
	}
	if strings.Contains(name, "/") {
		return errors.New("name has a slash")
	}
	return nil
}
