package cassandrastore

import (
	"fmt"
	"strings"
	"testing"
)

func TestConfig(t *testing.T) {
	c, err := Config{Hosts: []string{"db"}}.withDefaults()
	if err != nil {
		t.Fatal(err)
	}
	if c.Keyspace != "quipu" || c.Consistency != Quorum || c.agreement() != "quorum" {
		t.Errorf("defaults: %+v", c)
	}
	_, err = Config{Keyspace: "Quipu; DROP", Replication: "0", Consistency: LocalQuorum, Timeout: -1}.withDefaults()
	if err == nil {
		t.Fatal("a wrong configuration is accepted")
	}
	for _, part := range []string{"no Cassandra host", `keyspace "Quipu; DROP"`, `replication "0"`, "needs a datacenter", "timeout"} {
		if !strings.Contains(err.Error(), part) {
			t.Errorf("%q is not among the problems: %v", part, err)
		}
	}
}

func TestCreateKeyspace(t *testing.T) {
	for replication, want := range map[string]string{
		"3":                     "'replication_factor': 3",
		"east:3,west:2":         "'east': 3, 'west': 2",
		"":                      "",
		"3,3":                   "",
		"east:3,east:2":         "",
		"east'}; DROP --:3":     "",
		"east:three":            "",
		"east:3,3":              "",
		"-1":                    "",
		"rack:with:colons-ok:1": "'rack:with:colons-ok': 1",
	} {
		_, err := parseReplication(replication)
		if (err == nil) != (want != "") {
			t.Errorf("%q: %v", replication, err)
			continue
		}
		if got := createKeyspace(Config{Keyspace: "k", Replication: replication}); err == nil && !strings.Contains(got, "'NetworkTopologyStrategy', "+want+"}") {
			t.Errorf("%q: %s", replication, got)
		}
	}
}

func TestReplicationFindings(t *testing.T) {
	network := func(options ...any) map[string]string {
		r := map[string]string{"class": "org.apache.cassandra.locator.NetworkTopologyStrategy"}
		for i := 0; i < len(options); i += 2 {
			r[options[i].(string)] = fmt.Sprint(options[i+1])
		}
		return r
	}
	simple := map[string]string{"class": "org.apache.cassandra.locator.SimpleStrategy", "replication_factor": "3"}
	one, two := map[string]int{"east": 3}, map[string]int{"east": 3, "west": 3}
	for _, c := range []struct {
		name        string
		local       bool
		replication map[string]string
		servers     map[string]int
		want        []string
	}{
		{"as it should be", false, network("east", 3), one, nil},
		{"as it should be, two datacenters", false, network("east", 3, "west", 3), two, nil},
		{"simple, one datacenter", false, simple, one, nil},
		{"simple, two datacenters", false, simple, two, []string{"SimpleStrategy"}},
		{"one replica", false, network("east", 1), one, []string{"1 replicas"}},
		{"two replicas", true, network("east", 2), one, []string{"2 replicas"}},
		{"one server", false, network("east", 3), map[string]int{"east": 1}, []string{"1 servers for 3 replicas"}},
		{"one server, simple", false, simple, map[string]int{"east": 1}, []string{"1 servers for 3 replicas"}},
		{"none here", true, network("west", 3), two, []string{"datacenter east has no replicas"}},
		{"others later", true, network("east", 3, "west", 3), two, []string{"reaches the other 1 later"}},
	} {
		cfg := Config{Keyspace: "k", Consistency: Quorum, Datacenter: "east"}
		if c.local {
			cfg.Consistency = LocalQuorum
		}
		found := replicationFindings(cfg, c.replication, c.servers)
		if len(found) != len(c.want) {
			t.Errorf("%s: %v", c.name, found)
			continue
		}
		for i, f := range found {
			if !strings.Contains(f.Problem, c.want[i]) || f.Remedy == "" {
				t.Errorf("%s: %v, want %q", c.name, f, c.want[i])
			}
		}
	}
}
