package cassandra

import (
	"errors"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/tablestore/table/tabletest"
)

type counts = map[string]int

func TestReplicationFindings(t *testing.T) {
	one, two, simple := counts{"east": 3}, counts{"east": 3, "west": 3}, counts{everyDatacenter: 3}
	for name, test := range map[string]struct {
		consistency       Consistency
		replicas, servers counts
		want              []string
	}{
		"one datacenter":          {Quorum, one, one, nil},
		"two datacenters":         {Quorum, two, two, nil},
		"simple":                  {Quorum, simple, one, nil},
		"simple, two datacenters": {Quorum, simple, two, []string{"SimpleStrategy"}},
		"simple, one server":      {Quorum, simple, counts{"east": 1}, []string{"3 replicas but only 1 servers"}},
		"one replica":             {Quorum, counts{"east": 1}, one, []string{"replication factor 1"}},
		"two local replicas":      {LocalQuorum, counts{"east": 2}, one, []string{"replication factor 2"}},
		"one server":              {Quorum, one, counts{"east": 1}, []string{"3 replicas but only 1 servers"}},
		"missing datacenter":      {Quorum, two, one, []string{"6 replicas but only 3 servers"}},
		"no local replicas": {
			LocalQuorum, counts{"west": 3}, two, []string{"no replicas for consistency local_quorum in east"},
		},
		"remote replicas": {LocalQuorum, two, two, []string{"before they leave datacenter east"}},
	} {
		cfg := Config{Keyspace: "k", Consistency: test.consistency, Datacenter: "east"}
		tabletest.WantFindings(t, name, replicationFindings(cfg, keyspace{replicas: test.replicas}, test.servers),
			test.want...)
	}
}

func TestSettingsFindings(t *testing.T) {
	with := func(sync, paxos string) server {
		return server{responded: true, commitlogSync: sync, paxosVariant: paxos}
	}
	three, split, failure := counts{"east": 3}, counts{"east": 2, "west": 3}, errors.New("failure")
	for name, test := range map[string]struct {
		consistency      Consistency
		replicas         counts
		server           server
		unsafe, warnings []string
	}{
		"batch": {Quorum, counts{"east": 1}, with("batch", "v2"), nil, nil},
		"group": {Quorum, counts{"east": 1}, with("group", "v2"), nil, nil},
		"periodic, 2 replicas": {
			Quorum, counts{"east": 2}, with("periodic", "v2"), []string{"commitlog_sync to batch"}, nil,
		},
		"periodic, 3 replicas": {Quorum, three, with("periodic", "v2"), nil, []string{"power loss"}},
		"periodic, 2 local":    {LocalQuorum, split, with("periodic", "v2"), []string{"replication factor 2"}, nil},
		"periodic, 5 in total": {Quorum, split, with("periodic", "v2"), nil, []string{"power loss"}},
		"Paxos v1":             {Quorum, three, with("batch", "v1"), nil, []string{"Paxos v1"}},
		"Cassandra 4.0":        {Quorum, three, with("batch", ""), nil, []string{"Paxos v1"}},
		"nonlinearizable Paxos": {
			Quorum, three, with("batch", "v2_without_linearizable_reads"), []string{"linearizable"}, nil,
		},
		"server down": {Quorum, three, server{err: failure}, nil, []string{"does not respond"}},
		"unreadable settings": {
			Quorum, three, server{responded: true, err: failure}, nil, []string{"system_views.settings"},
		},
	} {
		cfg := Config{Consistency: test.consistency, Datacenter: "east"}
		unsafe, warnings := settingsFindings(cfg, keyspace{test.replicas, true}, []server{with("batch", "v2"), test.server})
		tabletest.WantFindings(t, name, unsafe, test.unsafe...)
		tabletest.WantFindings(t, name, warnings, test.warnings...)
	}
}

func TestClockFindings(t *testing.T) {
	ahead := func(offset time.Duration) server { return server{responded: true, clockOffset: offset} }
	tabletest.WantFindings(t, "no response", clockFindings([]server{{}}))
	tabletest.WantFindings(t, "same offset", clockFindings([]server{ahead(time.Hour), {}, ahead(time.Hour)}))
	tabletest.WantFindings(t, "different offsets", clockFindings([]server{ahead(time.Second), ahead(-time.Second)}),
		"differ by 2s")
}
