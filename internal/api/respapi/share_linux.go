package respapi

// loopShare limits the pipelined input that the event loop plans in one iteration, so that the iteration
// stays short however many connections send long pipelines. A connection that exceeds the limit yields.
// Such connections take turns; see resumeYielded. Short input is exempt.
type loopShare struct {
	bytes    int
	byTenant map[string]int
}

const (
	shortInputBytes = 4 << 10
	// tenantShareBytes and totalShareBytes are the limits for one tenant and for all tenants.
	tenantShareBytes = maxPipelineReadBytes / 2
	totalShareBytes  = 4 * tenantShareBytes
)

// allows reports whether a connection of the tenant may plan a burst from the given amount of input.
func (s *loopShare) allows(tenant string, inputBytes int) bool {
	return inputBytes <= shortInputBytes || s.bytes < totalShareBytes && s.byTenant[tenant] < tenantShareBytes
}

// charge records a burst that was planned from the given amount of input.
func (s *loopShare) charge(tenant string, inputBytes int) {
	if inputBytes <= shortInputBytes {
		return
	}
	if s.byTenant == nil {
		s.byTenant = make(map[string]int)
	}
	s.bytes += inputBytes
	s.byTenant[tenant] += inputBytes
}

// reset starts a new iteration.
func (s *loopShare) reset() {
	s.bytes = 0
	clear(s.byTenant)
}
