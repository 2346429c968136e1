package respapi

import (
	"slices"
	"strings"
	"unsafe"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
)

// session is what a connection is to the commands: its tenant, its transaction,
// and the burst under way. A burst is planned command by command: operations
// are gathered in sub, replies in replies, in order; when the operations are
// answered, the replies are rendered.
type session struct {
	server *Server
	id     int64
	addr   string
	name   string
	tenant string
	out    writer

	sub      pool.Submission
	replies  []reply
	writes   bool // the burst holds a write
	current  bool // it holds a read that must not be stale
	commands int  // in the burst
	bytes    int  // of the burst, against limit.BurstBytes
	at       int  // the reply that is rendered

	readOnly bool // READONLY: reads may be stale

	multi   *transaction
	watches []store.Watch
	// undo takes back what a transaction has changed of the connection, nil if that is nothing
	// or stays. Whether it was run is known when the burst is answered, which ends with it.
	undo    func()
	closing bool // after the replies

	once quipu.RequestID // of the command that is planned
	// options are those of the burst's operations, as far as a request id made them.
	options []quipu.Options
	sealed  int // replies before it take no further operations
	recent  recentCommand
	parser  parser
	args    [][]byte
}

func (s *Server) newSession(id int64, addr string) session {
	return session{server: s, id: id, addr: addr, tenant: quipu.DefaultTenant, out: writer{errors: &s.stats.errors}}
}

// reply renders one command's answer from the results of its operations.
type reply struct {
	render func(s *session, r *reply, results []quipu.Result)
	first  int // of its operations
	count  int
	text   string
	flags  int
	inner  int // further replies that belong to it
}

// transaction is what MULTI has queued.
type transaction struct {
	commands [][][]byte
	args     int // of all of them
	bytes    int // what they hold
	aborted  bool
}

// argOverhead is what an argument takes beside its bytes, in memory and, as an
// operation, in a log entry.
const argOverhead = 64

// heavyArgs is how many arguments and watches a transaction may have to share a log entry:
// each may become an operation with a tenant, a key, a member and a request id, all as long
// as they may be.
const heavyArgs = (limit.EntryBytes - 2*limit.BurstBytes) / (2*argOverhead + 3*quipu.MaxNameBytes + quipu.MaxKeyBytes)

// recentCommand is the command looked up last: pipelines mostly repeat it.
type recentCommand struct {
	word    string // as it was written
	command *command
}

// verdict says what becomes of a parsed command.
type verdict int

const (
	planned verdict = iota
	// barrier: the burst must be answered first, then run is called.
	needsBarrier
)

// alias views bytes as a string: they stay as they are until the burst is
// answered.
func alias(b []byte) string {
	if len(b) == 0 {
		return ""
	}
	return unsafe.String(&b[0], len(b))
}

// begin starts a burst, or ends one that is answered: it empties the lists, and
// gives back those that a huge command has made large.
func (s *session) begin() {
	s.sub.Ops, s.sub.Groups = emptied(s.sub.Ops), emptied(s.sub.Groups)
	s.options = emptied(s.options)
	s.replies, s.args, s.sub.Results = emptied(s.replies), emptied(s.args), emptied(s.sub.Results)
	if s.parser.at == 0 {
		s.parser.args = emptied(s.parser.args)
	}
	s.writes, s.current, s.commands, s.sealed, s.bytes, s.undo = false, false, 0, 0, 0, nil
}

// keptEntries is how many entries the lists of an idle connection may have room
// for: those of one huge command are given back.
const keptEntries = 4096

// emptied empties a list for use again.
func emptied[T any](list []T) []T {
	if cap(list) > keptEntries {
		return nil
	}
	clear(list)
	return list[:0]
}

// gather begins a burst and plans the complete commands at the front of buf,
// which take n bytes. It ends before a command that must run alone, which it
// returns with its arguments, and with the error of what it could not parse,
// errIncomplete where more bytes are needed.
func (s *session) gather(buf []byte) (n int, alone *command, args [][]byte, err error) {
	s.begin()
	for !s.closing && s.undo == nil && len(s.sub.Ops) < limit.BatchOps && len(s.replies) < limit.BatchOps && s.bytes < limit.BurstBytes {
		var used int
		args, used, err = s.parser.parse(buf[n:], s.args[:0])
		if err != nil {
			return n, nil, nil, err
		}
		s.args = args
		if len(s.sub.Ops) > 0 && s.heavy(args, used) {
			return n, nil, nil, nil
		}
		n += used
		if len(args) > 0 && s.plan(args) == needsBarrier {
			return n, s.server.table.lookup(args[0]), args, nil
		}
	}
	return n, nil, nil, nil
}

// heavy reports whether a command, or the transaction that it may end, could
// take so much of a log entry that it must not share one: it would be refused
// for what was sent before it.
func (s *session) heavy(args [][]byte, bytes int) bool {
	if s.multi != nil {
		return s.multi.args+len(s.watches) > heavyArgs || s.multi.bytes > limit.BurstBytes
	}
	if len(args) <= 8 {
		return bytes > limit.BurstBytes/2
	}
	// Each argument may become an operation on the key, which is among the first.
	key := 0
	for _, a := range args[1:6] {
		key = max(key, len(a))
	}
	return bytes+len(args)*(2*argOverhead+len(s.tenant)+key) > limit.BurstBytes
}

// runBarrier runs a command that is not part of a burst.
func (s *session) runBarrier(alone *command, args [][]byte) {
	s.server.stats.commands.Add(1)
	at := len(s.out.buf)
	if problem := alone.run(s, args); problem != "" {
		s.out.buf = s.out.buf[:at]
		s.out.fail(problem)
	}
}

// makeRoom moves what is not served to the front of a read buffer that begins
// with first bytes, shrinks one that has become large and is empty, and grows
// one that is full, or where more is asked for.
func makeRoom(in []byte, start, first int, more bool) []byte {
	in = in[:copy(in, in[start:])]
	switch {
	case cap(in) == 0, len(in) == 0 && cap(in) > keptBytes:
		return make([]byte, 0, first)
	case len(in) == cap(in), more:
		return append(make([]byte, 0, 2*cap(in)), in...)
	}
	return in
}

// plan takes one command into the burst.
func (s *session) plan(args [][]byte) verdict {
	c := s.lookup(args[0])
	if c == nil && fromBrowser(args[0]) {
		s.closing = true
		return planned
	}
	if c == nil {
		s.server.stats.unknown.Add(1)
		s.reject(unknownCommand(args))
		return planned
	}
	if len(args) < c.least() || c.arity > 0 && len(args) != c.arity {
		s.reject("ERR wrong number of arguments for '" + c.name + "' command")
		return planned
	}
	if s.multi != nil && c.flags&inMulti == 0 {
		return s.queue(c, args)
	}
	if c.run != nil {
		return needsBarrier
	}
	s.commands++
	s.execute(c, args)
	return planned
}

// fromBrowser tells the lines of an HTTP request, which any web page can make a
// browser send here, with commands in its body. The connection is closed before
// they are read, as Redis does.
func fromBrowser(word []byte) bool {
	w := lower(word)
	return w == "post" || w == "host:"
}

func (s *session) lookup(word []byte) *command {
	if c := s.recent.command; c != nil && string(word) == s.recent.word {
		return c
	}
	c := s.server.table.lookup(word)
	if c != nil {
		s.recent = recentCommand{string(word), c}
	}
	return c
}

// execute plans a command's operations and reply.
func (s *session) execute(c *command, args [][]byte) {
	ops, replies := len(s.sub.Ops), len(s.replies)
	if text := c.plan(s, args); text != "" {
		clear(s.sub.Ops[ops:])
		s.sub.Ops, s.replies = s.sub.Ops[:ops], s.replies[:replies]
		s.fail(text)
	}
}

// reject answers a command that is not even queued.
func (s *session) reject(text string) {
	if s.multi != nil {
		s.multi.aborted, s.multi.commands = true, nil
	}
	s.fail(text)
}

func (s *session) fail(text string) { s.reply(reply{render: renderError, text: text}) }

func (s *session) reply(r reply) {
	s.bytes += len(r.text)
	s.replies = append(s.replies, r)
}

// queue keeps a command for EXEC.
func (s *session) queue(c *command, args [][]byte) verdict {
	s.commands++
	bytes := 0
	for _, a := range args {
		bytes += argOverhead + len(a)
	}
	switch {
	case c.run != nil:
		s.reject("ERR " + c.name + " is not served in MULTI: it lists, and lists are not part of a transaction")
	case len(s.multi.commands) >= limit.BatchOps:
		s.reject("ERR MULTI holds at most 10000 commands")
	case s.multi.bytes+bytes > limit.MultiBytes:
		s.reject("ERR MULTI holds at most 16 MiB of commands")
	case s.multi.aborted:
		s.reply(reply{render: renderText, text: "QUEUED"}) // EXEC will refuse it
	default:
		s.multi.args += len(args)
		s.multi.bytes += bytes
		kept := make([][]byte, len(args))
		for i, a := range args {
			kept[i] = slices.Clone(a)
		}
		s.multi.commands = append(s.multi.commands, kept)
		s.reply(reply{render: renderText, text: "QUEUED"})
	}
	return planned
}

// op adds an operation to the burst, on a key of the present database.
func (s *session) op(op quipu.Op) {
	op.Tenant = s.tenant
	if op.Kind.Reads() {
		s.current = s.current || !s.readOnly
	} else {
		s.writes = true
		if !s.once.IsZero() {
			op.Options = s.identified(op.Options)
		}
	}
	s.bytes += store.EncodedBound(&op)
	s.sub.Ops = append(s.sub.Ops, op)
}

// identified returns the options, nil if there are none, with the request id of the
// command.
func (s *session) identified(o *quipu.Options) *quipu.Options {
	if len(s.options) == cap(s.options) {
		// The operations before keep the old ones.
		s.options = make([]quipu.Options, 0, min(max(4, 2*cap(s.options)), 128))
	}
	s.options = append(s.options, quipu.Options{})
	c := &s.options[len(s.options)-1]
	if o != nil {
		*c = *o
	}
	c.ID = s.once
	return c
}

// write returns why the present database can't be written, "" if it can.
func (s *session) writable() string {
	if quipu.Reserved(s.tenant) {
		return codeText(quipu.CodeReserved)
	}
	return ""
}

// key checks a key.
func key(b []byte) (name, problem string) {
	name = alias(b)
	if !quipu.PlainText(name) {
		return "", "ERR invalid key: " + strings.TrimPrefix(quipu.ValidateName(string(b)).Error(), "name ")
	}
	return name, ""
}

func item(b []byte) (name, problem string) {
	name = alias(b)
	if !quipu.PlainText(name) {
		return "", "ERR invalid member: " + strings.TrimPrefix(quipu.ValidateItem(string(b)).Error(), "item ")
	}
	return name, ""
}

// count counts the burst's commands, once they are answered: the node's own
// figures take what was counted, and rode in no batch, for reads.
func (s *session) count() {
	s.server.stats.commands.Add(uint64(s.commands))
	s.commands = 0
}

// render writes the burst's replies.
func (s *session) render(results []quipu.Result) {
	s.count()
	for i := 0; i < len(s.replies); i++ {
		r := &s.replies[i]
		s.at = i
		r.render(s, r, results)
		i += r.inner
	}
}

// renderInner renders the inner replies of the reply that is rendered.
func (s *session) renderInner(r *reply, results []quipu.Result) {
	at := s.at
	for i := at + 1; i <= at+r.inner; i++ {
		in := &s.replies[i]
		s.at = i
		in.render(s, in, results)
		i += in.inner
	}
}

func renderError(s *session, r *reply, _ []quipu.Result) { s.out.fail(r.text) }
func renderText(s *session, r *reply, _ []quipu.Result)  { s.out.simple(r.text) }
func renderBulk(s *session, r *reply, _ []quipu.Result)  { s.out.bulk(r.text) }
func renderRaw(s *session, r *reply, _ []quipu.Result)   { s.out.buf = append(s.out.buf, r.text...) }

// refused writes the error of the first operation that was not applied, if one
// was, and reports it.
func (s *session) refused(r *reply, results []quipu.Result) bool {
	for i := r.first; i < r.first+r.count; i++ {
		if c := results[i].Code; c != quipu.CodeOK {
			s.failAll(c, r, results)
			return true
		}
	}
	return false
}

// failAll answers a command with the error of one of its operations. BUSY and TRYAGAIN
// say that nothing was applied, and clients repeat what they answer. So they are not
// told where the store takes the keys apart, and another operation was applied or may
// have been.
func (s *session) failAll(c quipu.Code, r *reply, results []quipu.Result) {
	for i := r.first; i < r.first+r.count; i++ {
		applied := results[i].Code == quipu.CodeOK && !s.sub.Ops[i].Kind.Reads()
		if results[i].Code == quipu.CodeUnknown || applied && c.Retryable() {
			c = quipu.CodeUnknown
			break
		}
	}
	s.out.fail(codeText(c))
}

// needsStore reports whether the burst has operations, and whether they may be
// answered by a read.
func (s *session) needsStore() (ops, reads bool) {
	return len(s.sub.Ops) > 0, !s.writes && len(s.sub.Groups) == 0
}

// reader is who answers the session's lists.
func (s *session) reader() store.Reader { return s.server.reader(s.readOnly) }

// refuse gives all results of a burst the code of the error.
func refuse(results []quipu.Result, err error) {
	code := readCode(err)
	for i := range results {
		results[i] = quipu.Result{Code: code}
	}
}
