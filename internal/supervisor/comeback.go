package supervisor

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/quipudb/quipu/internal/api/httpapi"
)

// Counters are a node's own, by name: what it has counted over all its lives.
type Counters map[string]int64

// Tell returns one of them for people, who are told too if nobody has read them: a node
// that ended soon after its start may have been alone.
func (c Counters) Tell(name string) string {
	if c == nil {
		return "unknown"
	}
	return strconv.FormatInt(c[name], 10)
}

const (
	// keepPeriod is the time between two readings of a node's counters.
	keepPeriod = 5 * time.Second
	// comparePatience is for how long a node that is back is asked for its counters: it
	// may have a crowd of clients to answer first.
	comparePatience = time.Minute
	// maxCountersBytes and maxStatusBytes bound the answers.
	maxCountersBytes = 1 << 20
	maxStatusBytes   = 1 << 20
)

// comeback is a node that has ended and is not ready again yet.
type comeback struct {
	ended  time.Time
	why    string
	lived  bool          // it had been ready, so that there is something to restore
	before chan Counters // one, nil if nobody has read them
}

// comeback begins to read what the node had counted: from the other nodes, or, if
// none answers, as it was read last.
func (c *child) comeback(ctx context.Context, why string) *comeback {
	lived := !c.readyAt.IsZero() || c.back != nil && c.back.lived
	b := &comeback{ended: time.Now(), why: why, lived: lived, before: make(chan Counters, 1)}
	var last Counters
	c.s.journal.note(func(now *Status) { last = now.Of(c.Name).Counters })
	c.s.asking.Go(func() {
		// If it was the leader, the others answer when they have a new one.
		ctx, cancel := context.WithTimeout(ctx, keepPeriod)
		defer cancel()
		client := newHTTPClient(0)
		defer client.CloseIdleConnections()
		for _, other := range c.s.children {
			if !other.isNode || other == c || !other.ready.Load() {
				continue
			}
			if now, err := c.counters(ctx, client, other.HTTP); err == nil {
				b.before <- now
				return
			}
		}
		b.before <- last
	})
	return b
}

// tellRestored compares the node's counters with what they were, if it has lived before.
func (c *child) tellRestored(ctx context.Context, back *comeback) {
	took := time.Since(back.ended)
	before := <-back.before // the question has a limit of its own
	client := newHTTPClient(keepPeriod)
	defer client.CloseIdleConnections()
	after, err := c.counters(ctx, client, c.HTTP)
	for deadline := time.Now().Add(comparePatience); err != nil && time.Now().Before(deadline); {
		select {
		case <-time.After(c.s.cfg.Timing.HealthPeriod):
			after, err = c.counters(ctx, client, c.HTTP)
		case <-ctx.Done():
			return
		}
	}
	if ctx.Err() != nil {
		return
	}
	if before == nil && !back.lived {
		if err == nil {
			c.s.journal.note(func(now *Status) { now.Of(c.Name).Counters = after })
		}
		return
	}
	r := &Restore{Ended: back.ended, Why: back.why, TookMs: took.Milliseconds(), Before: before, After: after}
	text := "in " + brief(took)
	if err != nil {
		text += fmt.Sprintf("; its counters can't be read: %v", err)
	} else {
		for _, name := range []string{"requests", "operations"} {
			text += fmt.Sprintf("; %s %s before, %s now", name, before.Tell(name), after.Tell(name))
		}
	}
	c.s.journal.tell(Event{Node: c.Name, What: Restored, Why: text, Restore: r}, func(now *Status) {
		p := now.Of(c.Name)
		p.LastRestore = r
		if after != nil {
			p.Counters = after
		}
	})
}

// keep keeps the log bounded, and notes the node's counters.
func (c *child) keep(ctx context.Context) {
	c.s.journal.trim(c.log())
	if !c.isNode || !c.ready.Load() {
		return
	}
	if counters, err := c.counters(ctx, c.client, c.HTTP); err == nil {
		c.s.journal.note(func(now *Status) { now.Of(c.Name).Counters = counters })
	}
}

// counters asks a node for this one's counters.
func (c *child) counters(ctx context.Context, client *http.Client, node string) (Counters, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+node+"/v1/nodes/"+url.PathEscape(c.Name)+"/counters", nil)
	if err != nil {
		return nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("GET %s: %s", req.URL.Path, resp.Status)
	}
	var told httpapi.NodeCounters
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxCountersBytes)).Decode(&told); err != nil {
		return nil, err
	}
	return told.Counters, nil
}
