package node

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/network/peer"
	"github.com/quipudb/quipu/internal/tablestore"
)

// TestPeerCheckTimeout checks that a timeout does not hide the conflict that the earlier checks found.
func TestPeerCheckTimeout(t *testing.T) {
	check := &peerCheck{self: "a", epoch: 2, logger: slog.New(slog.DiscardHandler)}
	var err error
	for i := range unreachableAfter {
		check.call = func(context.Context, string, []byte) ([]byte, error) {
			if i == unreachableAfter-1 {
				return nil, context.DeadlineExceeded
			}
			return nil, peer.ErrMismatch
		}
		err = check.step([]tablestore.Node{
			{Name: "b", Epoch: 1, State: tablestore.NodeAlive, LastSeen: time.Unix(int64(i), 0)},
		})
	}
	if !errors.Is(err, peer.ErrMismatch) {
		t.Errorf("got %v, want %v", err, peer.ErrMismatch)
	}
}

// TestPeerCheck checks which connection failures make a node leave the cluster, and which are only logged.
func TestPeerCheck(t *testing.T) {
	const older, ownEpoch, newer = 1, 2, 3
	const loopback, remote, healthy = "127.0.0.1:7380", "db2:7380", "healthy:7380"
	for name, tc := range map[string]struct {
		addr             string
		epoch            uint64
		responder        string // the name of the node at addr
		err              error
		exited, hasThird bool // the node writes no heartbeats; a third node is reachable
		wantErr, wantLog string
	}{
		"reachable":           {addr: remote, epoch: older, responder: "b"},
		"other secret":        {addr: remote, epoch: older, err: peer.ErrMismatch, wantErr: "--peer-secret-file"},
		"newer node's secret": {addr: remote, epoch: newer, err: peer.ErrMismatch, wantLog: "--peer-secret-file"},
		"only one secret differs": {
			addr: remote, epoch: older, err: peer.ErrMismatch, hasThird: true, wantLog: "--peer-secret-file",
		},
		"no secret":          {addr: remote, epoch: older, err: peer.ErrNoCredentials, wantErr: "--peer-secret-file"},
		"other machine":      {addr: loopback, epoch: older, err: syscall.ECONNREFUSED, wantErr: "--peer "},
		"same loopback port": {addr: loopback, epoch: older, responder: "a", wantErr: "--peer "},
		"just exited":        {addr: loopback, epoch: older, err: syscall.ECONNREFUSED, exited: true},
		"slow machine":       {addr: loopback, epoch: older, err: context.DeadlineExceeded, wantLog: "--peer "},
		"firewall":           {addr: remote, epoch: older, err: syscall.ECONNREFUSED, wantLog: "--advertise-peer"},
	} {
		t.Run(name, func(t *testing.T) {
			var log strings.Builder
			check := &peerCheck{self: "a", epoch: ownEpoch, logger: slog.New(slog.NewTextHandler(&log, nil))}
			check.call = func(_ context.Context, addr string, _ []byte) ([]byte, error) {
				if addr == healthy {
					return []byte("c"), nil
				}
				return []byte(tc.responder), tc.err
			}
			now := time.Now()
			nodes := []tablestore.Node{
				{Name: "b", Incarnation: "b1", Epoch: tc.epoch, Peer: tc.addr, State: tablestore.NodeAlive, LastSeen: now},
			}
			if tc.hasThird {
				nodes = append(nodes, tablestore.Node{
					Name: "c", Incarnation: "c1", Peer: healthy, State: tablestore.NodeAlive, LastSeen: now,
				})
			}
			gotErr := ""
			for range 3 * unreachableAfter {
				if err := check.step(nodes); err != nil {
					gotErr = err.Error()
					break
				}
				if !tc.exited {
					nodes[0].LastSeen = nodes[0].LastSeen.Add(time.Second)
				}
			}
			if (gotErr == "") != (tc.wantErr == "") || !strings.Contains(gotErr, tc.wantErr) {
				t.Errorf("got error %q, want %q", gotErr, tc.wantErr)
			}
			if got := log.String(); strings.Count(got, "\n") != min(1, len(tc.wantLog)) || !strings.Contains(got, tc.wantLog) {
				t.Errorf("got log %q, want at most one message, with %q", got, tc.wantLog)
			}
		})
	}
}
