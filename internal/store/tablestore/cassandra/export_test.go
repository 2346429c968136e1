//go:build integration

package cassandra

import (
	"context"
	"sync"

	gocql "github.com/apache/cassandra-gocql-driver/v2"
)

// OpenUndiscovered treats each of cfg.Hosts as a separate server, even if all lead to the same one. It
// also returns the host of the control connection. If that connection fails, gocql discovers the real servers.
func OpenUndiscovered(cfg Config) (t *Table, control string, err error) {
	if cfg, err = cfg.withDefaults(); err != nil {
		return nil, "", err
	}
	cluster, first := cfg.cluster(), new(firstConnection)
	cluster.ProtoVersion, cluster.ConnectObserver = 4, first // negotiating the version would connect first
	cluster.DisableInitialHostLookup = true
	cluster.Events.DisableNodeStatusEvents, cluster.Events.DisableTopologyEvents = true, true
	session, err := cluster.CreateSession()
	return &Table{cfg: cfg, session: session, serial: cluster.SerialConsistency}, first.host, err
}

type firstConnection struct {
	once sync.Once
	host string
}

func (f *firstConnection) ObserveConnect(c gocql.ObservedConnect) {
	f.once.Do(func() { f.host = c.Host.ConnectAddressAndPort() })
}

// Settings returns the commitlog_sync and paxos_variant of the first server.
func (t *Table) Settings(ctx context.Context) (sync, paxos string, err error) {
	s := t.probeServers(ctx)[0]
	return s.commitlogSync, s.paxosVariant, s.err
}
