package respapi

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unsafe"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/limit/budget"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/network/proxyline"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/reuse"
	"github.com/quipudb/quipu/internal/store"
)

// session holds the protocol state of one connection: the selected tenant, the open transaction and
// the current burst (see the package comment). It does no network I/O and is not safe for concurrent
// use.
type session struct {
	server *Server
	id     int64
	addr   string
	opened time.Time
	caller auth.Caller
	out    writer
	settings

	in           []byte // read buffer
	start        int    // offset of the first unprocessed byte of in
	bufferFilled bool   // the last read filled its space

	// Memory accounting; see memory.go.
	account      *budget.Account
	promised     int  // memory that the current burst needs so far
	wanted       int  // the reservation to wait for after errNeedsMemory
	watchedBytes int  // memory of watches, if there are any
	active       bool // replies were sent since the last call to trimIfInactive

	// State of the current burst.
	results             []quipu.Result  // results of a read-only burst
	sub                 pool.Submission // planned operations
	replies             []reply         // pending replies, in command order
	calls               []byte          // the encoded calls in sub.Ops
	burstStart          time.Time
	hasWrite            bool
	hasLinearizableRead bool // at least one read must not be stale
	numCommands         int  // number of commands not yet added to the server's statistics
	burstBytes          int  // estimated size, limited by Server.burstBytes
	renderIndex         int  // index of the reply being rendered
	// audited is the number of administrative commands. Such a command ends the burst, so that a later AUTH
	// cannot change the token in the audit log.
	audited int

	deferral

	rateLimitText string // the error reply for the last burst that exceeded a rate limit

	multi   *transaction // nil outside MULTI
	watches []store.Watch
	// undo reverts the session changes, such as SELECT, of a transaction that the store may still
	// reject. It is nil if there are none. Setting it ends the burst, because later commands cannot be
	// planned until the transaction's outcome is known.
	undo       func()
	sawCommand bool // the connection's first command has been planned
	closing    bool // close the connection after sending the pending replies

	requestID quipu.RequestID // set while planning the command inside QUIPU.ONCE
	inExec    bool            // set while planning the commands of a transaction
	denial    string          // the last access error, which aborts the transaction being planned
	inGroup   bool            // set while planning a transaction that is submitted as a group
	// optionsSlab stores the options created by withRequestID, to avoid an allocation per operation.
	optionsSlab []quipu.Options
	sealed      int // later adds must not be merged into replies[:sealed]
	lastLookup  cachedCommand
	parser      parser
	args        [][]byte

	// evaluation is set in the private session of an Evaluator, which has no connection.
	evaluation *evaluation
}

// settings holds the session state that commands inside a transaction can change.
type settings struct {
	tenant      string
	tenantNamed bool // SELECT chose a tenant other than database 0, so AUTH must not change it
	clientName  string
	readOnly    bool // set by READONLY to allow stale reads

	// These are set if the last AUTH or SELECT was denied. Writes then fail, because a client may have
	// pipelined them for another tenant.
	loginDenied, selectDenied bool
}

func (s *Server) newSession(id int64, addr string, account *budget.Account) session {
	return session{
		server: s, id: id, addr: addr, opened: time.Now(), account: account, caller: s.cfg.Auth.NewCaller(addr),
		settings: settings{tenant: quipu.DefaultTenant}, out: writer{errors: &s.stats.errors},
	}
}

// reply is a pending reply, which is rendered when the burst's results are available.
type reply struct {
	render renderFunc
	first  int    // index of the command's first operation in the burst
	count  int    // number of operations; for EXEC, the number of commands
	text   string // content of a reply that does not depend on results
	flags  int
	nested int // number of following replies that are nested in this reply, as with EXEC
}

// renderFunc writes r to s.out. results holds the results of the entire burst.
type renderFunc func(s *session, r *reply, results []quipu.Result)

// Bits of reply.flags.
const (
	flagGet     = 1 << iota // SET with the GET option
	flagAdds                // a run of adds, which the next add may extend
	flagWatched             // EXEC after WATCH
	flagUndo                // the EXEC that set session.undo; a burst can contain several
	flagCall                // an EXEC whose only nested reply is that of a call
)

// transaction holds the commands queued since MULTI.
type transaction struct {
	commands [][][]byte
	args     int  // total number of arguments
	bytes    int  // total size, including argOverhead
	reserved int  // memory for the commands and for executing them
	aborted  bool // a command could not be queued, so EXEC will fail

	hasSelect  bool // SELECT is among the commands
	hasListing bool // a barrier command, such as HGETALL, is among the commands
}

// argOverhead is the estimated cost of an argument in bytes, in addition to its length. It covers both
// memory and the encoding of an operation in a log entry.
const argOverhead = 64

// maxOpBytes bounds the encoded size of an operation whose tenant, key, member and request ID have the
// maximum length.
const maxOpBytes = 2*argOverhead + 3*quipu.MaxNameBytes + quipu.MaxKeyBytes

// cachedCommand caches the last command lookup, because pipelines usually repeat one command.
type cachedCommand struct {
	name    string // in the client's original case
	command *command
}

// planStatus is the result of planning one command.
type planStatus int

const (
	planned planStatus = iota
	// needsBarrier means that the caller must complete the burst and then call runBarrier.
	needsBarrier
)

// unsafeString returns a string that shares memory with b. This is safe for command arguments, because
// the read buffer is not modified until the burst completes.
func unsafeString(b []byte) string {
	if len(b) == 0 {
		return ""
	}
	return unsafe.String(&b[0], len(b))
}

// resetBurst clears the burst state, and releases slices that a large command has grown.
func (s *session) resetBurst() {
	s.sub.Ops = reuse.Reset(s.sub.Ops)
	s.sub.Groups = reuse.Reset(s.sub.Groups)
	s.sub.Results = reuse.Reset(s.sub.Results)
	s.sub.Replies = reuse.Reset(s.sub.Replies)
	s.results = reuse.Reset(s.results)
	s.optionsSlab = reuse.Reset(s.optionsSlab)
	s.replies = reuse.Reset(s.replies)
	s.args = reuse.Reset(s.args)
	s.calls, s.lastCall, s.tail = s.calls[:0], nil, reuse.Reset(s.tail)
	if s.parser.pos == 0 { // otherwise the parser is in the middle of a command
		s.parser.args = reuse.Reset(s.parser.args)
	}

	s.hasWrite = false
	s.hasLinearizableRead = false
	s.undo = nil
	s.numCommands = 0
	s.sealed = 0
	s.burstBytes = 0
}

// planBurst starts a new burst from the complete commands at the start of buf, and returns the number
// of bytes consumed. If it stops at a barrier command, it consumes that command too and returns it
// with its arguments. If it stops at input that it cannot parse, it returns errIncomplete or a
// protocolError. If there is no memory for the first command, it returns errNeedsMemory and the burst
// is empty. The caller must execute the burst in every other case.
func (s *session) planBurst(buf []byte) (n int, barrier *command, args [][]byte, err error) {
	s.resetBurst()
	defer func() { s.endTail(n, barrier != nil || err != nil && !errors.Is(err, errIncomplete)) }()
	if len(buf) > 0 {
		s.burstStart = time.Now()
	}
	s.promised = s.footprint() + inputBytes(buf)
	s.caller.Refresh()
	if s.caller.Authenticated() {
		s.account.Authenticated(s.caller.MemoryOwner())
	}
	for !s.closing && s.undo == nil && s.audited == 0 && !s.burstFull() && (s.repeatBytes == 0 || n < s.repeatBytes) {
		if n == len(buf) {
			return n, nil, nil, errIncomplete
		}
		s.promised += commandBytes(maxArgs(buf[n:]))
		if err := s.tryReserve(s.promised); err != nil {
			if n > 0 {
				break
			}
			return 0, nil, nil, err
		}
		var size int
		s.parser.unauthenticated = !s.caller.Authenticated()
		args, size, err = s.parser.parse(buf[n:], reuse.Reset(s.args))
		if s.args = args; err != nil {
			return n, nil, nil, err
		}
		if len(s.sub.Ops) > 0 && (s.needsOwnBurst(args, size) || s.endsLongTail(args)) {
			return n, nil, nil, nil
		}
		next := tailCall{offset: n, reply: len(s.replies)}
		n += size
		if len(args) > 0 && s.plan(args) == needsBarrier {
			return n, s.server.commands.lookup(args[0]), args, nil
		}
		s.extendTail(next)
	}
	return n, nil, nil, nil
}

// burstFull reports whether the burst has reached its limit of operations, replies or bytes.
func (s *session) burstFull() bool {
	return len(s.sub.Ops) >= limit.BatchOps || len(s.replies) >= limit.BatchOps || s.burstBytes >= s.server.burstBytes
}

// needsOwnBurst reports whether a command, or the open transaction, may fill most of a log entry. Such
// a command must start a new burst, or it could be rejected as too large only because of the commands
// before it.
func (s *session) needsOwnBurst(args [][]byte, bytes int) bool {
	burstBytes := s.server.burstBytes
	if s.multi != nil {
		// In the worst case, each argument and each watch becomes an operation of the maximum size.
		return (s.multi.args+len(s.watches))*maxOpBytes > (limit.BurstsPerBatch-2)*burstBytes || s.multi.bytes > burstBytes
	}
	const (
		fewArgs     = 8 // with so few arguments, the overhead per operation is negligible
		maxKeyIndex = 5 // the first key is at or before this argument, even after a QUIPU.ONCE prefix
	)
	if len(args) <= fewArgs {
		return bytes > burstBytes/2
	}
	// Each argument may become an operation that repeats the key.
	keyLen := 0
	for _, a := range args[1 : maxKeyIndex+1] {
		keyLen = max(keyLen, len(a))
	}
	return bytes+len(args)*(2*argOverhead+len(s.tenant)+keyLen) > burstBytes
}

// runBarrier executes a barrier command and writes its reply. It may block until the deadline.
func (s *session) runBarrier(barrier *command, args [][]byte) {
	s.server.stats.commands.Add(1)
	if err := s.account.Reserve(s.footprint() + barrierBytes); err != nil {
		s.closeForMemory(err)
		return
	}
	ctx, cancel := s.server.requestContext()
	defer cancel()
	start := len(s.out.buf)
	errText := s.runWithinRateLimit(ctx, barrier, args)
	if barrier.ruleFor(args).IsAdmin() {
		s.audit(barrier, errText)
	}
	if errText != "" {
		s.out.buf = slices.Clone(s.out.buf[:start]) // frees a partial listing
		s.out.error(errText)
	}
}

// plan validates a command and adds it to the burst or to the open transaction.
func (s *session) plan(args [][]byte) planStatus {
	c := s.lookup(args[0])
	isFirst := !s.sawCommand
	s.sawCommand = true
	if isFirst && string(args[0]) == proxyline.Prefix {
		s.planProxyLine(args)
		return planned
	}
	if c == nil && looksLikeHTTP(args[0]) {
		s.closing = true
		return planned
	}
	if !s.admit(c, args) {
		return planned
	}
	if c == nil {
		s.reject(unknownCommand(args))
		return planned
	}
	if !c.acceptsArgCount(len(args)) {
		s.reject("ERR wrong number of arguments for '" + c.name + "' command")
		return planned
	}
	if len(args) > limit.CommandArgs {
		s.reject(fmt.Sprintf("ERR '%s' has %d arguments, and the limit is %d; send fewer at a time", c.name, len(args), limit.CommandArgs))
		return planned
	}
	if s.multi != nil && c.flags&cmdNoQueue == 0 {
		return s.queue(c, args)
	}
	if c.run != nil {
		return needsBarrier
	}
	if c.flags&cmdProbe == 0 {
		s.numCommands++
	} else if degraded := s.server.cfg.Degraded; degraded != nil && degraded() {
		s.reject("TRYAGAIN this node is degraded by a slow disk or network; connect to another node")
		return planned
	}
	s.appendCommand(c, args)
	return planned
}

// looksLikeHTTP reports whether word starts a line of an HTTP request. Any web page can make a browser
// send a request to this port with commands in its body (cross-protocol scripting). Like Redis, the
// server closes the connection before it reaches the body.
func looksLikeHTTP(word []byte) bool {
	w := lowerKeyword(word)
	return w == "post" || w == "host:"
}

func (s *session) lookup(word []byte) *command {
	if c := s.lastLookup.command; c != nil && string(word) == s.lastLookup.name {
		return c
	}
	c := s.server.commands.lookup(word)
	if c != nil {
		s.lastLookup = cachedCommand{string(word), c}
	}
	return c
}

// appendCommand adds a command's operations and reply to the burst. If the command is invalid or too
// large, it removes the partial plan and adds an error reply instead.
func (s *session) appendCommand(c *command, args [][]byte) {
	ops, groups, replies, hadWrite := len(s.sub.Ops), len(s.sub.Groups), len(s.replies), s.hasWrite
	plan := s.planAudited // admit has checked the command
	if s.inExec {
		plan = s.planNested
	}
	text := plan(c, args)
	// A read need not fit in a batch, because a large read gets a burst of its own, which bypasses the pool.
	if text == "" && len(s.sub.Ops) > ops+1 && c.flags&cmdWrite != 0 && !s.inExec {
		if err := s.server.atomic.Check(s.sub.Ops[ops:], s.sub.Groups[groups:]); err != nil {
			text = "ERR " + err.Error()
		}
	}
	if text != "" {
		s.sub.Ops = slices.Delete(s.sub.Ops, ops, len(s.sub.Ops))
		s.sub.Groups = slices.Delete(s.sub.Groups, groups, len(s.sub.Groups))
		s.replies = slices.Delete(s.replies, replies, len(s.replies))
		s.hasWrite = hadWrite
		s.replyError(text)
	}
}

// reject adds an error reply and aborts the open transaction, if any.
func (s *session) reject(text string) {
	if s.multi != nil {
		s.multi.aborted, s.multi.commands, s.multi.reserved = true, nil, 0
	}
	s.replyError(text)
}

func (s *session) replyError(text string) { s.addReply(reply{render: renderError, text: text}) }

func (s *session) addReply(r reply) {
	s.burstBytes += len(r.text)
	s.promised += 2 * len(r.text)
	s.replies = append(s.replies, r)
}

// queue copies a command into the open transaction.
func (s *session) queue(c *command, args [][]byte) planStatus {
	s.numCommands++
	bytes := 0
	for _, a := range args {
		bytes += argOverhead + len(a)
	}
	switch {
	case c.run != nil && !c.runsInCall():
		s.reject("ERR " + c.name + " is not supported in MULTI")
	case len(s.multi.commands) >= limit.BatchOps:
		s.reject("ERR MULTI is limited to 10000 commands")
	case s.multi.bytes+bytes > limit.MultiBytes:
		s.reject("ERR MULTI is limited to 16 MiB of commands")
	case s.multi.aborted:
		s.addReply(reply{render: renderSimple, text: "QUEUED"}) // no need to store it: EXEC will fail
	default:
		s.multi.args += len(args)
		s.multi.bytes += bytes
		s.multi.hasSelect = s.multi.hasSelect || c.name == "select"
		s.multi.hasListing = s.multi.hasListing || c.run != nil
		s.promiseToTransaction(c, len(args), bytes)
		argsCopy := make([][]byte, len(args))
		for i, a := range args {
			argsCopy[i] = slices.Clone(a)
		}
		s.multi.commands = append(s.multi.commands, argsCopy)
		s.addReply(reply{render: renderSimple, text: "QUEUED"})
	}
	return planned
}

// addOp adds an operation on the selected tenant to the burst.
func (s *session) addOp(op quipu.Op) {
	op.Tenant = s.tenant
	if op.Kind.IsRead() {
		s.hasLinearizableRead = s.hasLinearizableRead || !s.readOnly
	} else {
		s.hasWrite = true
		if !s.requestID.IsZero() {
			op.Options = s.withRequestID(op.Options)
		}
	}
	s.burstBytes += store.MaxEncodedOpSize(&op)
	s.sub.Ops = append(s.sub.Ops, op)
}

// withRequestID returns a copy of o, which may be nil, with the ID set to s.requestID.
func (s *session) withRequestID(o *quipu.Options) *quipu.Options {
	if len(s.optionsSlab) == cap(s.optionsSlab) {
		// Start a new slab without copying. Earlier operations still point into the old slab.
		const minSlabLen, maxSlabLen = 4, 128
		s.optionsSlab = make([]quipu.Options, 0, min(max(minSlabLen, 2*cap(s.optionsSlab)), maxSlabLen))
	}
	s.optionsSlab = append(s.optionsSlab, quipu.Options{})
	c := &s.optionsSlab[len(s.optionsSlab)-1]
	if o != nil {
		*c = *o
	}
	c.ID = s.requestID
	return c
}

// checkWritable returns an error text if the session cannot write to the selected tenant, and "" otherwise.
func (s *session) checkWritable() string { return s.tenantAccess().errorText() }

// tenantAccess reports whether the selected tenant accepts the session's writes, provided that its token permits them.
func (s *session) tenantAccess() writeAccess {
	switch {
	case s.loginDenied:
		return afterDeniedLogin
	case s.selectDenied:
		return afterDeniedSelect
	case quipu.IsReserved(s.tenant):
		return readOnlyTenant
	}
	return mayWrite
}

// parseKey validates a key. The returned name shares memory with b.
func parseKey(b []byte) (name, errText string) { return parseName("key", b) }

// parseName is like parseKey for a key, a member or a field. noun says which, for the error text.
func parseName(noun string, b []byte) (name, errText string) {
	name = unsafeString(b)
	if !naming.IsValid(name) {
		return "", "ERR invalid " + noun + ": " + strings.TrimPrefix(quipu.ValidateName(string(b)).Error(), "name ")
	}
	return name, ""
}

// recordCommands adds the burst to the server's statistics and audit log. It must not run before the
// burst completes. The node counters count writes when the pool commits them, and assume that all
// other commands in these statistics are reads. A write recorded early would count as both.
func (s *session) recordCommands() {
	s.server.stats.commands.Add(uint64(s.numCommands))
	s.numCommands = 0
	if s.audited > 0 {
		s.auditFlushes()
	}
}

// render writes the burst's replies.
func (s *session) render(results []quipu.Result) {
	s.rewindDeferred(results)
	s.recordCommands()
	if observe := s.server.cfg.Observe; observe != nil && len(s.sub.Ops) > 0 {
		observe(s.hasWrite, time.Since(s.burstStart))
	}
	s.renderReplies(results)
}

func (s *session) renderReplies(results []quipu.Result) {
	for i := 0; i < len(s.replies); i++ {
		r := &s.replies[i]
		s.renderIndex = i
		r.render(s, r, results)
		i += r.nested
	}
}

// renderNested renders the replies nested in r, which must be the reply being rendered.
func (s *session) renderNested(r *reply, results []quipu.Result) {
	parent := s.renderIndex
	for i := parent + 1; i <= parent+r.nested; i++ {
		child := &s.replies[i]
		s.renderIndex = i
		child.render(s, child, results)
		i += child.nested
	}
}

func renderError(s *session, r *reply, _ []quipu.Result)  { s.out.error(r.text) }
func renderSimple(s *session, r *reply, _ []quipu.Result) { s.out.simple(r.text) }
func renderBulk(s *session, r *reply, _ []quipu.Result)   { s.out.bulk(r.text) }
func renderRaw(s *session, r *reply, _ []quipu.Result)    { s.out.buf = append(s.out.buf, r.text...) }

// renderIfFailed writes an error reply and returns true if any operation of r failed.
func (s *session) renderIfFailed(r *reply, results []quipu.Result) bool {
	code := quipu.CodeOK
	for _, res := range results[r.first : r.first+r.count] {
		if code == quipu.CodeOK || code == quipu.CodeAborted && res.Code != quipu.CodeOK { // prefer the cause of an abort
			code = res.Code
		}
	}
	if code != quipu.CodeOK {
		s.renderFailure(code, r, results)
	}
	return code != quipu.CodeOK
}

// renderFailure writes the error reply of a command in which an operation failed with code c.
//
// After WATCH, the command's other operations may have been applied. The
// usual reply would then wrongly imply that nothing changed, so the reply is UNKNOWN instead.
// It is also UNKNOWN if the outcome of any operation is unknown.
func (s *session) renderFailure(c quipu.Code, r *reply, results []quipu.Result) {
	prefix := ""
	for i := r.first; i < r.first+r.count; i++ {
		applied := results[i].Code == quipu.CodeOK && !s.sub.Ops[i].Kind.IsRead()
		if results[i].Code == quipu.CodeUnknown || applied && c.Retryable() {
			s.out.error(codeText(quipu.CodeUnknown))
			return
		}
		if applied && !results[i].Replayed {
			prefix = "UNKNOWN the command was only partly applied: "
		}
	}
	s.out.error(prefix + s.failureText(c, r))
}

// classifyBurst reports whether the burst has operations, and whether they can be served by a read
// instead of a submission to the pool.
func (s *session) classifyBurst() (hasOps, onlyReads bool) {
	return len(s.sub.Ops) > 0, !s.hasWrite && len(s.sub.Groups) == 0
}

// readResults returns zeroed results for a read-only burst.
func (s *session) readResults() []quipu.Result {
	s.results = slices.Grow(s.results[:0], len(s.sub.Ops))[:len(s.sub.Ops)]
	clear(s.results)
	return s.results
}

// reader returns the reader for the session's consistency level.
func (s *session) reader() store.Reader { return s.server.reader(s.readOnly) }
