package respapi

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"
	"unsafe"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/api/respapi/script"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/reuse"
	"github.com/quipudb/quipu/internal/store"
)

// Evaluator runs the calls that Servers plan for EVAL and SCRIPT (see cmd_script.go), and holds the script cache. A store
// needs an Evaluator even on a node without a Server, because other nodes forward calls to it. It is safe for concurrent use.
type Evaluator struct {
	commands    commandTable
	cache       *scriptCache
	logger      *slog.Logger
	evaluations sync.Pool
}

// NewEvaluator returns an Evaluator with an empty script cache of the given size. One tenant may fill a quarter of the cache.
func NewEvaluator(cacheBytes int64, logger *slog.Logger) *Evaluator {
	e := &Evaluator{commands: newCommandTable(), cache: newScriptCache(int(cacheBytes), int(cacheBytes/4)), logger: logger}
	e.evaluations.New = func() any { return newEvaluation(e) }
	return e
}

// Evaluate implements store.Evaluator. A panic is logged, and fails only this call.
func (e *Evaluator) Evaluate(dst []byte, tenant string, call *store.Call, tx store.Tx) (reply []byte, commit bool) {
	defer func() {
		if p := recover(); p != nil {
			e.logger.Error("panic while running a script", "tenant", strings.Clone(tenant), "panic", p, "stack", string(debug.Stack()))
			reply, commit = append(dst, "-"+errPanic+"\r\n"...), false
		}
	}()
	ev := e.evaluations.Get().(*evaluation)
	ev.callState = callState{tx: tx, keys: call.Names}
	ev.session.tenant = tenant
	ev.reply.buf = dst

	commit, errText := ev.run(call.Input)
	switch {
	case ev.listingFailed:
		errText = "ERR " + errListingLimit.Error()
	case len(ev.reply.buf)-len(dst) > limit.EffectsBytes:
		errText = errEffectsTooLarge
	}
	if errText != "" {
		commit, ev.reply.buf = false, dst
		ev.reply.error(errText)
	}

	reply = ev.reply.buf
	ev.release()
	e.evaluations.Put(ev)
	return reply, commit
}

const (
	errPanic       = "ERR internal error; the command was not applied; see the log of the node that runs scripts"
	errUnknownCall = "ERR the node that runs scripts does not support this command; upgrade all nodes"
)

// evaluation runs one call at a time. It executes commands with the ordinary plan and render functions, on a private session.
type evaluation struct {
	*Evaluator
	vm      *script.VM
	session session
	reply   writer
	args    [][]byte // of the procedure
	argv    []string
	callState
}

// callState is the part of an evaluation that belongs to the current call.
type callState struct {
	tx       store.Tx
	keys     []string
	declared map[string]bool // an index of keys, which is built only if there are many
	access   writeAccess

	listSteps     int  // used by listings; limited to script.MaxSteps, separately from the script's own steps
	listingFailed bool // a listing has exceeded a limit, which fails the call even if a script catches the error
}

func newEvaluation(e *Evaluator) *evaluation {
	ev := &evaluation{Evaluator: e, vm: script.NewVM()}
	server := &Server{cfg: Config{Now: func() time.Time { return time.UnixMilli(ev.tx.Now()) }}}
	ev.session = session{server: server, out: writer{errors: &server.stats.errors}, evaluation: ev}
	ev.reply = writer{resp3: true, errors: &server.stats.errors}
	return ev
}

// release drops the references to the current call.
func (ev *evaluation) release() {
	ev.session.resetBurst()
	ev.session.tenant, ev.reply.buf, ev.callState = "", nil, callState{}
	ev.args, ev.argv = reuse.Reset(ev.args), reuse.Reset(ev.argv)
}

// run runs a procedure. It either writes the reply or returns an error text.
func (ev *evaluation) run(input string) (commit bool, errText string) {
	if len(input) < 2 {
		return false, errUnknownCall
	}
	proc := procedure(input[0])
	ev.access = writeAccess(input[1])
	args, ok := parseArgs(ev.args, unsafe.Slice(unsafe.StringData(input), len(input))[2:])
	if ev.args = args; !ok || len(args) == 0 && proc != procFlush {
		return false, errUnknownCall
	}
	tenant := ev.session.tenant
	switch proc {
	case procEval, procLoad:
		s, errText := ev.load(args[0])
		if errText != "" {
			return false, errText
		}
		if proc == procEval {
			return ev.runScript(s, args[1:]), ""
		}
		ev.reply.bulk(s.SHA)
	case procEvalSHA:
		if s := ev.cache.get(tenant, parseDigest(args[0])); s != nil {
			return ev.runScript(s, args[1:]), ""
		}
		return false, errNoScript
	case procExists:
		ev.reply.array(len(args))
		for _, a := range args {
			ev.reply.oneIf(ev.cache.get(tenant, parseDigest(a)) != nil)
		}
	case procFlush:
		ev.cache.flush(tenant)
		ev.reply.simple("OK")
	case procTransaction:
		return true, ev.runTransaction(args)
	default:
		return false, errUnknownCall
	}
	return true, ""
}

// load returns a script from the cache, or compiles it and adds it to the cache.
func (ev *evaluation) load(source []byte) (s *script.Script, errText string) {
	d := digestOf(source)
	if s := ev.cache.get(ev.session.tenant, d); s != nil {
		return s, ""
	}
	s, err := script.Compile(string(source))
	if err != nil {
		return nil, err.Error()
	}
	ev.cache.add(ev.session.tenant, d, s)
	return s, ""
}

func (ev *evaluation) runScript(s *script.Script, args [][]byte) (commit bool) {
	if s.NoWrites {
		ev.access = readOnlyScript
	}
	for _, a := range args {
		ev.argv = append(ev.argv, unsafeString(a))
	}
	var outcome script.Outcome
	ev.reply.buf, outcome = ev.vm.Run(ev.reply.buf, &script.Request{
		Script: s, Keys: ev.keys, Args: ev.argv, Host: ev, Seed: rand.Uint64(),
	})
	if outcome.Panic != "" {
		panic(outcome.Panic)
	}
	return !outcome.Failed
}

// runTransaction executes encoded commands, and writes the array of their replies.
func (ev *evaluation) runTransaction(commands [][]byte) (errText string) {
	ev.reply.array(len(commands))
	for _, command := range commands {
		args, ok := parseArgs(nil, command)
		if !ok || len(args) == 0 {
			return errUnknownCall
		}
		ev.reply.buf = append(ev.reply.buf, ev.Call(args, true /* resp3 */)...)
	}
	return ""
}

// Call implements script.Host.
func (ev *evaluation) Call(args [][]byte, resp3 bool) (reply []byte) {
	s := &ev.session
	s.resetBurst()
	s.out.buf, s.out.resp3 = s.out.buf[:0], resp3
	if errText := ev.execute(args); errText != "" {
		s.out.buf = s.out.buf[:0]
		s.out.error(errText)
	}
	return s.out.buf
}

// execute runs one command. It either writes the reply to the private session or returns an error text.
func (ev *evaluation) execute(args [][]byte) (errText string) {
	s, c := &ev.session, ev.commands.lookup(args[0])
	switch {
	case c == nil:
		if reason := outOfScopeReason(args[0]); reason != "" {
			return "ERR Unknown Redis command called from script: " + reason
		}
		return "ERR Unknown Redis command called from script"
	case !c.acceptsArgCount(len(args)):
		return "ERR Wrong number of args calling Redis command from script"
	case !c.runsInCall():
		return "ERR This Redis command is not allowed from script"
	case c.flags&cmdWrite != 0 && ev.access != mayWrite:
		return ev.access.errorText()
	case c.run != nil:
		if name := unsafeString(args[1]); naming.IsValid(name) && !ev.isDeclared(name) {
			return undeclaredKey(name)
		}
		return c.run(context.Background(), s, args) // the call has limits of its own
	}
	if errText := c.plan(s, args); errText != "" {
		return errText
	}
	for i := range s.sub.Ops {
		switch op := &s.sub.Ops[i]; {
		case !ev.isDeclared(op.Name):
			return undeclaredKey(op.Name)
		case op.Kind == quipu.KindRename && !ev.isDeclared(op.Options.NewName):
			return undeclaredKey(op.Options.NewName)
		}
	}
	results := s.readResults()
	ev.tx.Do(s.sub.Ops, len(s.sub.Groups) > 0, results) // a command's group has all of its operations
	s.renderReplies(results)
	return ""
}

func (ev *evaluation) isDeclared(name string) bool {
	const maxScannedKeys = 16
	if len(ev.keys) <= maxScannedKeys {
		return slices.Contains(ev.keys, name)
	}
	if ev.declared == nil {
		ev.declared = make(map[string]bool, len(ev.keys))
		for _, key := range ev.keys {
			ev.declared[key] = true
		}
	}
	return ev.declared[name]
}

func undeclaredKey(name string) string {
	return "ERR the script did not declare the key '" + sanitize([]byte(name)) + "'; pass all keys in KEYS"
}

// Costs of listings in steps (see script.MaxSteps).
const (
	pageSteps  = 200
	entrySteps = 25
)

var errListingLimit = errors.New("the listings are too large for a script or a transaction; use SSCAN or HSCAN outside of it")

// list reads one page of a listing, and charges for matching its entries against pattern.
func (ev *evaluation) list(req store.ListRequest, pattern string) (page store.ListPage, err error) {
	if ev.listingFailed = ev.listingFailed || len(ev.session.out.buf) > limit.EffectsBytes; ev.listingFailed {
		return page, errListingLimit
	}
	req.Limit = min(req.Limit, 1+(script.MaxSteps-ev.listSteps)/entrySteps)
	page, err = ev.tx.List(req)
	ev.listSteps += pageSteps
	for i := range page.Entries {
		ev.listSteps += entrySteps + len(pattern)*len(page.Entries[i].Name)/8
	}
	if ev.listSteps > script.MaxSteps {
		ev.listingFailed = true
		return store.ListPage{}, errListingLimit
	}
	return page, err
}
