package cassandrastore

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"
)

// server is a member of Cassandra's ring.
type server struct{ datacenter, release string }

// listServers returns the ring as one server knows it, with those that are down. With an error it
// returns what it has found until then.
func listServers(ctx context.Context, session *gocql.Session) ([]server, error) {
	var servers []server
	asked := "" // the server that answered: its peers are all others
	for _, from := range []string{"system.local", "system.peers"} {
		rows := session.Query("SELECT host_id, tokens, data_center, release_version FROM " + from).Consistency(gocql.One).SetHostID(asked).IterContext(ctx)
		var id gocql.UUID
		var tokens []string
		var s server
		for rows.Scan(&id, &tokens, &s.datacenter, &s.release) {
			if asked == "" {
				asked = id.String()
			}
			// Cassandra fills a peer's row column by column. Who has no tokens holds no replicas.
			if len(tokens) > 0 && s.datacenter != "" {
				servers = append(servers, s)
			}
		}
		if err := rows.Close(); err != nil {
			return servers, fmt.Errorf("the cluster's servers can't be listed: %w", err)
		}
	}
	return servers, nil
}

func countByDatacenter(servers []server) map[string]int {
	counts := make(map[string]int)
	for _, s := range servers {
		counts[s.datacenter]++
	}
	return counts
}

// reply is what a server says for itself.
type reply[T any] struct {
	server string // its id
	value  T
	err    error
	at     time.Time // halfway between question and answer
}

// askAll asks each server that the session uses, side by side.
func askAll[T any](ctx context.Context, session *gocql.Session, question string) []reply[T] {
	hosts := session.GetHosts()
	answers := make([]reply[T], len(hosts))
	each(len(hosts), func(i int) {
		a, began := &answers[i], time.Now()
		a.server = hosts[i].HostID()
		a.err = session.Query(question).Consistency(gocql.One).SetHostID(a.server).ScanContext(ctx, &a.value)
		a.at = began.Add(time.Since(began) / 2)
	})
	return answers
}

// starts tells when servers have started, by their ids: each start has a higher generation, by which
// the servers themselves tell it from the one before. It is about the time in seconds, by the server's clock.
type starts struct {
	mu          sync.Mutex
	generations map[string]int
	last        uint64
}

// LastStart implements table.Table. Servers that don't answer count when they do.
func (t *Table) LastStart(ctx context.Context) (uint64, error) {
	s := &t.starts
	answers := askAll[int](ctx, t.session, "SELECT gossip_generation FROM system.local")
	s.mu.Lock()
	defer s.mu.Unlock()
	answered, failed := false, error(nil)
	for _, a := range answers {
		refusal := gocql.RequestError(nil)
		if errors.As(a.err, &refusal) && (refusal.Code() == gocql.ErrCodeUnauthorized || refusal.Code() == gocql.ErrCodeInvalid) {
			a.err = nil // it does not tell, and won't another time
		}
		if a.err != nil {
			failed = errors.Join(failed, a.err)
			continue
		}
		answered = true
		last := s.generations[a.server]
		if a.value <= last {
			continue
		}
		if s.generations[a.server] = a.value; last > 0 {
			s.last++ // also if that server's clock is behind the others'
		}
		s.last = max(s.last, uint64(a.value))
	}
	if !answered {
		return 0, fmt.Errorf("ask the servers of Cassandra when they started: %w", failed)
	}
	return s.last, nil
}
