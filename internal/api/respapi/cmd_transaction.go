package respapi

import (
	"context"
	"fmt"
	"strings"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

// This file implements transactions (MULTI, EXEC and WATCH) and QUIPU.ONCE.

func planMulti(s *session, _ [][]byte) string {
	if s.multi != nil {
		return "ERR MULTI calls can not be nested"
	}
	s.multi = &transaction{}
	return s.replySimple("OK")
}

func planDiscard(s *session, _ [][]byte) string {
	if s.multi == nil {
		return "ERR DISCARD without MULTI"
	}
	s.multi, s.watches = nil, nil
	return s.replySimple("OK")
}

// planExec adds the queued commands to the burst. A burst's operations on one tenant are applied
// without interleaving, so an explicit group is needed only for watches. That group starts with an extra
// read, whose result shows whether a watched key has changed.
func planExec(s *session, _ [][]byte) string {
	if s.multi == nil {
		return "ERR EXEC without MULTI"
	}
	txn, watches := s.multi, s.watches
	s.multi, s.watches = nil, nil
	if txn.aborted {
		return "EXECABORT Transaction discarded because of previous errors."
	}

	// Planning a command such as SELECT changes the session at once, but the transaction may still fail.
	before := s.settings
	undo := func() { s.settings = before }

	// Plan the queued commands, with their replies nested in the reply to EXEC.
	first := len(s.sub.Ops)
	numGroupsBefore := len(s.sub.Groups)
	replyIndex := len(s.replies)
	s.addReply(reply{render: renderExec, first: first, count: len(txn.commands)})
	if txn.hasListing {
		s.replies[replyIndex].flags = flagCall
	}
	if len(watches) > 0 {
		s.replies[replyIndex].flags |= flagWatched
		s.addOp(quipu.Op{Kind: quipu.KindStat, Name: watches[0].Name})
		s.sub.Ops[first].Tenant = watches[0].Tenant
	}
	if errText := s.planQueued(txn, watches); errText != "" {
		undo()
		return execAbortPrefix + errText
	}
	if n := len(s.sub.Ops) - first; n > limit.CommandArgs {
		undo()
		return fmt.Sprintf("%sERR the commands have %d keys, members and fields, and the limit is %d", execAbortPrefix, n, limit.CommandArgs)
	}
	s.replies[replyIndex].nested = len(s.replies) - replyIndex - 1
	s.sealReplies()

	if len(watches) > 0 {
		// MSETNX needs its own group to be atomic, and groups cannot be nested.
		if len(s.sub.Groups) > numGroupsBefore {
			undo()
			return "ERR MSETNX is not supported in MULTI after WATCH"
		}
		s.addGroup(store.Group{First: first, Count: len(s.sub.Ops) - first, Watches: watches})
	}
	if err := s.server.atomic.Check(s.sub.Ops[first:], s.sub.Groups[numGroupsBefore:]); err != nil {
		undo()
		return execAbortPrefix + "ERR " + err.Error()
	}
	if len(watches) > 0 && s.settings != before {
		s.undo = undo
		s.replies[replyIndex].flags |= flagUndo
	}
	return ""
}

// planQueued plans the commands of a transaction. It checks access again, because the token may have
// changed since WATCH or MULTI. It returns an error text if any part of the transaction is denied.
func (s *session) planQueued(txn *transaction, watches []store.Watch) string {
	for _, w := range watches {
		if errText := s.authorize(auth.TenantRead, "watch", w.Tenant); errText != "" {
			return errText
		}
	}
	if txn.hasListing {
		return s.planTransactionCall(txn)
	}
	s.inExec, s.inGroup, s.denial = true, len(watches) > 0, ""
	for i := 0; i < len(txn.commands) && s.denial == ""; i++ {
		s.appendCommand(s.server.commands.lookup(txn.commands[i][0]), txn.commands[i])
	}
	s.inExec, s.inGroup = false, false
	return s.denial
}

func renderExec(s *session, r *reply, results []quipu.Result) {
	if r.flags&flagWatched != 0 {
		switch c := results[r.first].Code; c {
		case quipu.CodeOK:
		case quipu.CodePrecondition:
			s.rollBack(r)
			s.out.nullArray()
			return
		default:
			s.rollBack(r)
			s.out.error(s.failureText(c, r))
			return
		}
	}
	if r.flags&flagCall == 0 {
		s.out.array(r.count)
	}
	s.renderNested(r, results)
}

// rollBack reverts the session changes of a transaction that was not executed.
func (s *session) rollBack(r *reply) {
	if r.flags&flagUndo != 0 {
		s.undo()
	}
}

// runWatch records the current revision of each key as a precondition for EXEC.
func runWatch(ctx context.Context, s *session, args [][]byte) string {
	if s.multi != nil {
		return "ERR WATCH inside MULTI is not allowed"
	}
	if len(s.watches)+len(args)-1 > maxWatches {
		return "ERR WATCH is limited to 1000 keys"
	}
	ops := make([]quipu.Op, 0, len(args)-1)
	for _, a := range args[1:] {
		name, errText := parseKey(a)
		if errText != "" {
			return errText
		}
		// Copy the name, because the watch outlives the read buffer that the name points into.
		ops = append(ops, quipu.Op{Kind: quipu.KindStat, Tenant: s.tenant, Name: strings.Clone(name)})
	}
	results := make([]quipu.Result, len(ops))
	if err := s.server.cfg.Backend.Read(ctx, ops, results); err != nil {
		return codeText(store.AsError(err).Code)
	}
	for i := range results {
		if c := results[i].Code; c != quipu.CodeOK {
			return codeText(c) // the key's revision is unknown
		}
	}
	if len(s.watches) == 0 {
		s.watchedBytes = 0
	}
	for i := range ops {
		s.watchedBytes += watchBytes + len(ops[i].Tenant) + len(ops[i].Name)
		w := store.Watch{Tenant: ops[i].Tenant, Name: ops[i].Name, If: quipu.Precondition{Kind: quipu.IfAbsent, Revision: results[i].Revision}}
		if results[i].Existed {
			w.If.Kind = quipu.IfRevision
		}
		s.watches = append(s.watches, w)
	}
	s.out.simple("OK")
	return ""
}

const maxWatches = 1000

func planUnwatch(s *session, _ [][]byte) string {
	s.watches = nil
	return s.replySimple("OK")
}

// planOnce implements "QUIPU.ONCE id [REPLAYED] command...", which runs a write with a request ID.
func planOnce(s *session, args [][]byte) string {
	id, err := quipu.ParseRequestID(unsafeString(args[1]))
	if err != nil {
		return "ERR invalid request ID: " + err.Error()
	}
	inner := args[2:]
	reportReplay := lowerKeyword(inner[0]) == "replayed"
	if reportReplay {
		inner = inner[1:]
	}
	if len(inner) == 0 {
		return "ERR wrong number of arguments for 'quipu.once' command"
	}
	c := s.server.commands.lookup(inner[0])
	switch {
	case c == nil:
		return unknownCommand(inner)
	case c.flags&cmdWrite == 0 || c.name == "quipu.once":
		return "ERR QUIPU.ONCE requires a write command, not '" + c.name + "'"
	case !c.acceptsArgCount(len(inner)):
		return "ERR wrong number of arguments for '" + c.name + "' command"
	}

	replyIndex := len(s.replies)
	first := len(s.sub.Ops)
	numGroupsBefore := len(s.sub.Groups)
	if reportReplay {
		s.addReply(reply{render: renderReplayed, first: first})
	}
	s.requestID = id
	errText := s.planNested(c, inner)
	s.requestID = quipu.RequestID{}
	if errText != "" {
		return errText
	}
	store.AssignOrdinals(s.sub.Ops[first:])
	// Make a command with several writes atomic, so that IDREUSED on one of them rejects them all. This is
	// impossible if the group would be nested.
	canGroup := !s.inGroup && len(s.sub.Groups) == numGroupsBefore
	if n := len(s.sub.Ops) - first; n > 1 && canGroup {
		s.addGroup(store.Group{First: first, Count: n, AllOrNothing: true})
	}
	if reportReplay {
		s.replies[replyIndex].count = len(s.sub.Ops) - first
		s.replies[replyIndex].nested = len(s.replies) - replyIndex - 1
		s.sealReplies()
	}
	return ""
}

// renderReplayed writes a two-element array: 1 for a replay or 0 otherwise, then the command's reply.
func renderReplayed(s *session, r *reply, results []quipu.Result) {
	if s.sub.Ops[r.first].Kind == store.KindCall && results[r.first].Code != quipu.CodeOK {
		s.renderNested(r, results) // client libraries look for NOSCRIPT only at the top level
		return
	}
	replayed := false
	for _, res := range results[r.first : r.first+r.count] {
		replayed = replayed || res.Replayed
		switch c := res.Code; c {
		case quipu.CodeOK, quipu.CodePrecondition, quipu.CodeOutOfBounds, quipu.CodeOverflow, quipu.CodeAborted:
		// The nested command decides how to render these codes.
		default:
			// Other errors replace the entire array.
			s.renderFailure(c, r, results)
			return
		}
	}
	s.out.array(2)
	s.out.oneIf(replayed)
	s.renderNested(r, results)
}
