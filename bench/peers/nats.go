package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/quipudb/quipu/bench/internal/measure"
)

// stream is the name of the JetStream stream that holds the counters.
const stream = "counts"

// natsCluster is a NATS cluster with one subject per counter. The stream retains all messages, which
// is the default. Retaining only the last message per subject was no faster.
type natsCluster struct {
	*measure.Service
	admin *nats.Conn
	js    jetstream.JetStream
}

func startNATS(ctx context.Context, b *bench) (cluster, error) {
	defer measure.RelaxTimers()() // like Quipu's nodes
	s, err := measure.StartService(ctx, b.scripts, "nats", b.dir, members)
	if err != nil {
		return nil, err
	}
	n := natsCluster{Service: s}
	if n.admin, err = nats.Connect(s.Endpoints[0]); err == nil {
		n.js, err = jetstream.New(n.admin)
	}
	if err == nil {
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		_, err = n.js.CreateStream(ctx, jetstream.StreamConfig{
			Name: stream, Subjects: []string{"cnt.*"}, Replicas: members, Storage: jetstream.FileStorage,
			AllowMsgCounter: true, AllowAtomicPublish: true,
		})
	}
	if err != nil {
		n.stop()
		return nil, err
	}
	return n, nil
}

func (n natsCluster) connect(ctx context.Context, count int) ([]client, error) {
	s, err := n.js.Stream(ctx, stream)
	if err != nil {
		return nil, err
	}
	// scripts/nats.sh names the servers 1, 2 and 3.
	leader, err := strconv.Atoi(s.CachedInfo().Cluster.Leader)
	if err != nil {
		return nil, errNoLeader
	}
	return dial(count, func() (client, error) {
		conn, err := nats.Connect(n.Endpoints[leader-1])
		if err != nil {
			return nil, err
		}
		js, err := jetstream.New(conn)
		return natsClient{conn, js}, err
	})
}

// total sums the last message of every subject. A lagging member may serve the read, so total retries
// until the result includes the stream's last message.
func (n natsCluster) total(ctx context.Context) (int64, error) {
	s, err := n.js.Stream(ctx, stream)
	if err != nil {
		return 0, err
	}
	last := s.CachedInfo().State.LastSeq
	for ctx.Err() == nil {
		sum, seen, err := n.sum(ctx)
		if err != nil || seen >= last {
			return sum, err
		}
	}
	return 0, ctx.Err()
}

// sum returns the sum of the counters and the stream sequence number of the last message it read.
func (n natsCluster) sum(ctx context.Context) (sum int64, last uint64, err error) {
	c, err := n.js.OrderedConsumer(ctx, stream, jetstream.OrderedConsumerConfig{DeliverPolicy: jetstream.DeliverLastPerSubjectPolicy})
	if err != nil {
		return 0, 0, err
	}
	messages, err := c.Messages()
	if err != nil {
		return 0, 0, err
	}
	defer messages.Stop()
	// A member that is catching up may deliver several messages for one subject.
	values := make(map[string]int64)
	for {
		m, err := messages.Next(jetstream.NextContext(ctx))
		if err != nil {
			return 0, 0, err
		}
		var counter struct {
			Value int64 `json:"val,string"`
		}
		if err := json.Unmarshal(m.Data(), &counter); err != nil {
			return 0, 0, fmt.Errorf("%s holds %q: %w", m.Subject(), m.Data(), err)
		}
		metadata, err := m.Metadata()
		if err != nil {
			return 0, 0, err
		}
		sum += counter.Value - values[m.Subject()]
		values[m.Subject()] = counter.Value
		if metadata.NumPending == 0 {
			return sum, metadata.Sequence.Stream, nil
		}
	}
}

func (n natsCluster) stop() {
	if n.admin != nil {
		n.admin.Close()
	}
	n.Service.Stop()
}

type natsClient struct {
	*nats.Conn
	js jetstream.JetStream
}

func message(name string) *nats.Msg {
	return &nats.Msg{Subject: name, Header: nats.Header{"Nats-Incr": {"1"}}}
}

func (c natsClient) add(ctx context.Context, names []string) error {
	if len(names) == 1 {
		_, err := c.js.PublishMsg(ctx, message(names[0]))
		return err
	}

	// Send an atomic batch. Its last message commits it, and only that message gets a reply.
	id := nuid.Next()
	for i, name := range names {
		m := message(name)
		m.Header["Nats-Batch-Id"] = []string{id}
		m.Header["Nats-Batch-Sequence"] = []string{strconv.Itoa(i + 1)}
		if i < len(names)-1 {
			if err := c.PublishMsg(m); err != nil {
				return err
			}
			continue
		}
		m.Header["Nats-Batch-Commit"] = []string{"1"}
		reply, err := c.RequestMsgWithContext(ctx, m)
		if err != nil {
			return err
		}
		var done struct {
			Error *jetstream.APIError
			Count int
		}
		if err := json.Unmarshal(reply.Data, &done); err != nil {
			return err
		}
		if done.Error != nil {
			return done.Error
		}
		if done.Count != len(names) {
			return errors.New("incomplete batch: " + string(reply.Data))
		}
	}
	return nil
}

func (c natsClient) close() { c.Close() }
