package respapi

import (
	"context"
	"errors"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/respapi/resp"
	"github.com/quipudb/quipu/internal/limit/budget"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
)

// session turns the input of one connection into replies, one burst at a time. Its caller does the
// network I/O and executes the bursts. A session is not safe for concurrent use. Its parts point to
// each other, so it must not be copied.
type session struct {
	server *Server
	client client
	in     input
	out    resp.Writer

	burst burst
	burstEnd
	dispatcher dispatcher
	renderer   renderer
	deferral   deferral
	skip       skipping
	timer      replyTimer
	drainUntil time.Time // zero unless the connection is draining

	memory reservation
	active bool // replies were sent since the last call to trimIfInactive
}

func newSession(server *Server, id int64, addr string, account *budget.Account) *session {
	s := &session{
		server: server,
		client: client{
			id:       id,
			addr:     addr,
			opened:   time.Now(),
			caller:   server.cfg.Auth.NewCaller(addr),
			settings: defaultSettings(),
		},
		out:    resp.NewWriter(&server.stats.errors),
		memory: reservation{account: account},
		timer:  replyTimer{replyTimeout: server.cfg.ReplyTimeout},
	}
	s.dispatcher = dispatcher{
		server:  server,
		client:  &s.client,
		account: account,
		burst:   &s.burst,
		planner: planner{burst: &s.burst, db: &s.client.db, env: server},
	}
	s.renderer = renderer{burst: &s.burst, out: &s.out, limits: server.cfg.Limits, memory: &s.memory}
	return s
}

// resetBurst forgets the last burst.
func (s *session) resetBurst() {
	s.burst.reset()
	s.deferral.clearTail()
	s.in.releaseArgs()
}

// planBurst starts a new burst from the complete commands in the input, and returns the number of
// bytes consumed. If it stops at a barrier command, it consumes that command too and returns it
// with its arguments. If it stops at input that it cannot parse, it returns resp.ErrIncomplete or a
// protocol error. If there is no memory for the first command, it returns errNeedsMemory and the
// burst is empty. The caller must execute the burst in every other case.
func (s *session) planBurst() (n int, barrier *command, args [][]byte, err error) {
	s.resetBurst()
	now := time.Now()
	s.burst.promised = s.footprint() + inputBytes(s.in.unprocessed())
	s.dispatcher.startBurst()

	n, barrier, args, err = s.planCommands()
	if barrier != nil || err != nil && !errors.Is(err, resp.ErrIncomplete) {
		s.deferral.clearTail() // the barrier or the error would overtake a deferred call
	}
	s.deferral.endBurst(&s.burst, n)
	if s.deferral.repeated {
		s.dispatcher.numCommands = 0
	}
	if errors.Is(err, resp.ErrIncomplete) && len(s.in.unprocessed()) > 0 {
		s.timer.continues = true // the rest of a command is on its way
	}
	if s.burst.hasWriteWithoutID {
		s.memory.account.AskBeforeEviction()
	}
	s.startTimer(now, s.burst.hasWriteWithoutID)
	return n, barrier, args, err
}

// planCommands dispatches commands until the burst must end. It has the results of planBurst.
func (s *session) planCommands() (n int, barrier *command, args [][]byte, err error) {
	if s.skip.skipsNext() {
		n, err = s.skipCommand()
		return n, nil, nil, err
	}
	b, commands := &s.burst, s.server.commands
	for s.dispatcher.acceptsMore() && s.deferral.acceptsMore(n) {
		rest := s.in.unprocessed()
		if len(rest) == 0 {
			return n, nil, nil, resp.ErrIncomplete
		}
		b.promised += commandBytes(resp.MaxArgs(rest))
		if err := s.memory.tryReserve(b.promised); err != nil {
			if n > 0 {
				break
			}
			return 0, nil, nil, err
		}
		args, size, err := s.in.peek(s.client.caller.Authenticated())
		_, tooLarge := errors.AsType[resp.LimitError](err)
		if !s.dispatcher.sawCommand && (err == nil || tooLarge || errors.Is(err, resp.ErrIncomplete)) {
			if err := s.dispatcher.checkOpening(rest, args); err != nil {
				return n, nil, nil, err
			}
		}
		if tooLarge {
			if n > 0 {
				break // the earlier commands get their replies first
			}
			s.startSkipping("ERR " + err.Error())
			n, err = s.skipCommand()
			return n, nil, nil, err
		}
		if err != nil {
			return n, nil, nil, err
		}
		if len(b.sub.Ops) > 0 && s.dispatcher.needsOwnBurst(args, size) {
			break
		}
		if s.deferral.hasLongTail() && !commands.isCall(args) {
			break
		}

		call := tailCall{offset: n, reply: len(b.replies)}
		callStart := len(b.calls)
		s.in.consume(size)
		n += size
		if len(args) > 0 {
			if barrier := s.dispatcher.dispatch(args); barrier != nil {
				return n, barrier, args, nil
			}
		}
		if len(b.calls) > callStart && commands.isCall(args) {
			call.encoded = b.calls[callStart:]
			s.deferral.extendTail(call)
		} else {
			s.deferral.clearTail()
		}
	}
	return n, nil, nil, nil
}

// rejectIfOverLimit renders the burst with every operation rejected, and returns true, if its pipeline has run out of
// time or a rate limit is exceeded. Otherwise it charges the operations to their tenants' rate limits.
func (s *session) rejectIfOverLimit() bool {
	if s.timer.expired() {
		s.render(s.burst.fail(quipu.ErrDeadline))
		return true
	}
	if s.deferral.repeated {
		return false
	}
	err := s.server.cfg.Limits.Admit(s.burst.sub.Ops)
	if err == nil {
		return false
	}
	s.renderer.rateLimitText = rateLimitPrefix + err.Error()
	s.render(s.burst.fail(quipu.ErrRateLimited))
	return true
}

func (s *session) startTimer(now time.Time, hasWriteWithoutID bool) {
	s.timer.neverStreams = s.client.isGoRedis
	s.timer.start(now, hasWriteWithoutID, s.server.disconnectTime(s.client.opened))
	if s.draining() && s.drainUntil.Sub(now) < s.drainReserve() {
		s.timer.left = 0
	}
}

// timeout returns how long the current burst or barrier command may take.
func (s *session) timeout() time.Duration { return s.timer.timeout(s.server.cfg.Deadline) }

func (s *session) deadline() time.Time { return s.timer.started.Add(s.timeout()) }

// requestContext returns the context for a blocking read or a barrier command.
func (s *session) requestContext() (context.Context, context.CancelFunc) {
	return context.WithDeadline(s.server.lifetime, s.deadline())
}

// read executes a read-only burst, and stores its results in the burst. It may block until the deadline.
func (s *session) read(reader store.Reader) {
	ops, results := s.burst.sub.Ops, s.burst.results
	if reader.TryRead(ops, results) {
		return
	}
	ctx, cancel := s.requestContext()
	defer cancel()
	if err := reader.Read(ctx, ops, results); err != nil {
		store.FailAll(results, err)
	}
}

// submission returns the burst in the form that the pool executes.
func (s *session) submission() *pool.Submission {
	sub := &s.burst.sub
	sub.Deadline = s.deadline()
	sub.Requests = max(s.dispatcher.numCommands, 1)
	if s.deferral.repeated {
		sub.Requests = -1 // already counted
	}
	return sub
}

// render completes the burst and writes its replies.
func (s *session) render(results []store.Result) {
	s.deferral.rewind(&s.burst, &s.in, results)
	s.dispatcher.recordCommands()
	if len(s.burst.sub.Ops) > 0 {
		elapsed := s.timer.stop()
		s.keepDrainReserve()
		if observe := s.server.cfg.Observe; observe != nil {
			observe(s.burst.hasWrite, elapsed)
		}
	}
	inPipeline := s.out.Len() > 0 || len(s.in.unprocessed()) > 0
	s.renderer.render(results)
	if !inPipeline && s.burst.isDjangoIncrement() {
		avoidResponseError(&s.out)
	}
}

// runBarrier executes a barrier command and writes its reply. It may block until the deadline.
func (s *session) runBarrier(barrier *command, args [][]byte) {
	s.server.stats.commands.Add(1)
	s.startTimer(time.Now(), false /* hasWriteWithoutID */)
	defer s.timer.stop()
	s.limitMemoryWait()
	if err := s.memory.account.Reserve(s.footprint() + barrierBytes); err != nil {
		s.rejectUnseen(barrier, memoryErrorText(err))
		return
	}
	ctx, cancel := s.requestContext()
	defer cancel()
	start := s.out.Len()
	errText := s.runWithinLimits(ctx, barrier, args)
	if barrier.ruleFor(args).IsAdmin() {
		s.client.audit(barrier, errText)
	}
	if errText != "" {
		s.freeReplies(start) // a partial listing
		s.out.Error(errText)
	}
}

// runWithinLimits runs a barrier command, unless rejectIfOverLimit would reject it. A command that reads the selected
// tenant counts as one operation.
func (s *session) runWithinLimits(ctx context.Context, barrier *command, args [][]byte) string {
	if s.timer.expired() {
		return codeText(quipu.CodeDeadline)
	}
	cfg, db := &s.server.cfg, &s.client.db
	if barrier.flags&cmdRead != 0 || barrier.keys.first > 0 {
		if err := cfg.Limits.AdmitN(db.tenant, 1); err != nil {
			return rateLimitPrefix + err.Error()
		}
	}
	if barrier.run != nil {
		return barrier.run(ctx, &barrierContext{server: s.server, client: &s.client, out: &s.out}, args)
	}
	l := &lister{
		source:   s.listSource(s.server.reader(db.readOnly), s.memory.account.Reserve),
		tenant:   db.tenant,
		out:      &s.out,
		cursors:  cfg.Cursors,
		timeout:  s.timeout(),
		deadline: cfg.Deadline,
	}
	return s.runListing(func() string {
		if barrier.keyListing != nil {
			return s.listKey(ctx, l, barrier.keyListing, args[1])
		}
		return barrier.list(ctx, l, args)
	})
}

// listSource returns a source that reads from reader, and raises the session's reservation with reserve.
func (s *session) listSource(reader store.Reader, reserve func(bytes int) error) listSource {
	return &storeSource{reader: reader, out: &s.out, reserve: reserve, heldBytes: s.footprint() - s.out.Cap()}
}

// flushThresholdBytes is the size above which buffered replies are sent before the next burst.
const flushThresholdBytes = 256 << 10

// mustFlush reports whether the buffered replies must be sent before the next burst. Deferred calls
// can take many commits, so they must not delay earlier replies. The write also fails if the
// connection is closed, which drops these calls.
func (s *session) mustFlush() bool {
	n := s.out.Len()
	return n > flushThresholdBytes || n > 0 && s.deferral.pending() || n > skippedReplyBytes && s.skip.skipsRest()
}
