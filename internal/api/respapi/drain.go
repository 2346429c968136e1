package respapi

import "time"

// This file finds the end of a pipeline, where a connection can be closed safely. If go-redis or redis-py sees the
// connection close before the last reply of a pipeline, it sends all of the pipeline again, including the writes that
// were answered. A draining connection therefore keeps reading until the pipeline has ended.

// defaultDrainTimeout is the default of Config.DrainTimeout.
const defaultDrainTimeout = time.Second

// drainGap returns the pause in the input that ends the pipeline of a draining connection. A client may send a pipeline
// in pieces, as redis-py does. The replies are held meanwhile, so the client cannot begin its next pipeline.
func (s *session) drainGap() time.Duration { return s.server.cfg.DrainTimeout / 10 }

// drainReserve returns the last part of a drain, in which the rest of a pipeline is rejected to reach its end.
func (s *session) drainReserve() time.Duration { return s.server.cfg.DrainTimeout / 2 }

func (s *session) draining() bool { return !s.drainUntil.IsZero() }

func (s *session) startDraining() { s.drainUntil = time.Now().Add(s.server.cfg.DrainTimeout) }

// keepDrainReserve postpones the end of the drain if the burst that just ended has run into drainReserve. That happens
// at most once, because the following bursts are rejected.
func (s *session) keepDrainReserve() {
	if s.draining() && s.timer.limited && !s.timer.expired() && time.Until(s.drainUntil) < s.drainReserve() {
		s.drainUntil = time.Now().Add(s.drainReserve())
	}
}

// drained reports whether the connection must read no more input.
func (s *session) drained() bool { return s.draining() && !time.Now().Before(s.drainUntil) }

// remainingDrainGap returns how much longer the input must pause, counted from the start of the last burst. Only a
// connection that is draining, or is skipping the rest of its pipeline, needs that pause.
func (s *session) remainingDrainGap() time.Duration {
	if !s.draining() && !s.skip.skipsRest() {
		return 0
	}
	return s.drainGap() - time.Since(s.timer.started)
}

// awaitsPipelineEnd reports whether the caller must look for more input, and call endPipeline if there is none. It
// must do so before it sends the replies, because afterward the input could be the client's next pipeline.
func (s *session) awaitsPipelineEnd() bool {
	return len(s.in.unprocessed()) == 0 && (s.timer.unread > 0 || s.skip.skipsRest() || s.draining() && !s.drained())
}

func (s *session) endPipeline() {
	s.timer.endPipeline()
	s.skip.endPipeline()
	if s.draining() {
		s.drainUntil = time.Now()
	}
}
