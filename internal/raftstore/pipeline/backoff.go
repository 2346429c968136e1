package pipeline

// electionBackoff gives each election more time than the failed one before it. A vote counts only once it is
// durable, so with a fixed timeout, a candidate would always give up before a voter with a slow disk replies.
//
// Raft's timeout cannot be changed, so the backoff withholds ticks at the start of a term. The first election
// gets no extra time. The second gets two election timeouts, the third four, and so on up to maxElectionBackoff.
//
// Pre-votes do not start a term. A node that reaches no majority therefore keeps trying at the normal rate,
// and a leader is elected as soon as a partition heals.
type electionBackoff struct {
	electionTicks int // Config.ElectionTicks

	elapsed int // ticks since the latest election began
	extra   int // election timeouts that are added to that election
	next    int // election timeouts that will be added to the next one
}

// These durations are in election timeouts.
const (
	maxElectionBackoff = 16
	// electionBackoffTTL is how long failed elections are remembered if no other one begins.
	electionBackoffTTL = 2 * maxElectionBackoff
)

// beginElection records that a term has begun.
func (b *electionBackoff) beginElection() {
	b.elapsed = 0
	b.extra = b.next
	b.next = min(2*max(b.next, 1), maxElectionBackoff)
}

// reset ends the backoff.
func (b *electionBackoff) reset() { *b = electionBackoff{electionTicks: b.electionTicks} }

// tick counts a tick, and reports whether raft should get it.
func (b *electionBackoff) tick() bool {
	if b.elapsed >= electionBackoffTTL*b.electionTicks {
		b.reset()
	}
	b.elapsed++
	return b.elapsed > b.extra*b.electionTicks
}
