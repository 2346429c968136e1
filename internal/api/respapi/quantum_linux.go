package respapi

import "github.com/quipudb/quipu/internal/limit"

// loopQuantum limits the pipelined input that the event loop plans in one iteration, so that the iteration
// stays short however many connections send long pipelines. A connection that exceeds the limit yields.
// Such connections take turns; see resumeYielded. Short input is exempt.
type loopQuantum struct {
	bytes    int
	byTenant map[string]int
}

const (
	shortInputBytes = 4 << 10
	// tenantQuantumBytes and totalQuantumBytes are the limits for one tenant and for all tenants. One tenant's quantum
	// of typical commands fills a commit batch. With less, the loop would sync the log more often for the same work.
	tenantQuantumBytes = limit.BatchBytes / 2
	totalQuantumBytes  = 2 * tenantQuantumBytes
)

// allows reports whether a connection of the tenant may plan a burst from the given amount of input.
func (q *loopQuantum) allows(tenant string, inputBytes int) bool {
	if inputBytes <= shortInputBytes {
		return true
	}
	return q.bytes < totalQuantumBytes && q.byTenant[tenant] < tenantQuantumBytes
}

// charge records a burst that was planned from the given amount of input.
func (q *loopQuantum) charge(tenant string, inputBytes int) {
	if inputBytes <= shortInputBytes {
		return
	}
	if q.byTenant == nil {
		q.byTenant = make(map[string]int)
	}
	q.bytes += inputBytes
	q.byTenant[tenant] += inputBytes
}

// reset starts a new iteration.
func (q *loopQuantum) reset() {
	q.bytes = 0
	clear(q.byTenant)
}
