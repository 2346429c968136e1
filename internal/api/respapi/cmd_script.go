package respapi

import (
	"crypto/sha1"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

// This file implements the connection's side of EVAL, SCRIPT and transactions that list a key. Each becomes one store.Call,
// which an Evaluator runs on the node that orders the tenant's writes. Plan functions return an error text, or "" on success;
// see the command type.
//
// The Input of a call has these parts:
//
//	1 byte  a procedure
//	1 byte  a writeAccess
//	        the procedure's arguments, each with its uvarint length
//
// The reply is always in RESP3, and renderCall converts it for a RESP2 connection. A stored reply can therefore be replayed
// in either protocol.
//
// Nodes of different releases exchange these formats. To change a format, add a procedure.

// procedure selects the work of a call.
type procedure byte

const (
	procEval        procedure = iota + 1 // the source of a script, and its ARGV
	procEvalSHA                          // the digest of a script, and its ARGV
	procLoad                             // the source of a script
	procExists                           // digests
	procFlush                            // no arguments
	procTransaction                      // commands, each of which is encoded like the arguments
)

// writeAccess says whether a script may write, or why it may not.
type writeAccess byte

const (
	mayWrite writeAccess = iota
	readOnlyScript
	readOnlyToken
	readOnlyTenant
	afterDeniedLogin
	afterDeniedSelect
)

// errorText returns the error text for a write, or "" if writes are allowed.
func (a writeAccess) errorText() string {
	switch a {
	case mayWrite:
		return ""
	case readOnlyToken:
		return "ERR The user executing the script can't run this command or subcommand"
	case readOnlyTenant:
		return codeText(quipu.CodeReserved)
	case afterDeniedLogin:
		return "NOAUTH the last AUTH failed; writes are rejected until AUTH succeeds"
	case afterDeniedSelect:
		return "NOPERM the last SELECT was denied; writes are rejected until SELECT succeeds"
	}
	return "ERR Write commands are not allowed from read-only scripts."
}

const (
	errNoScript        = "NOSCRIPT No matching script. Please use EVAL."
	errCallBusy        = "BUSY the node's queue, or a commit's capacity for scripts, is full; the command was not applied"
	errEffectsTooLarge = "ERR the writes and the reply of a script, or of a transaction that lists a set or a hash, are limited to " +
		"256 KiB, the reply under QUIPU.ONCE to 4 KiB, and a transaction to one log entry; the command was not applied"

	// digestBytes is the length of a script's digest, which is its SHA-1 hash in hexadecimal.
	digestBytes = 2 * sha1.Size
	// maxBurstCalls limits the calls in a burst, unless they are in one transaction. A call can take far longer than its
	// size suggests, and the pool lets other clients take turns only between bursts.
	maxBurstCalls = 128
	// smallReplyBytes is the size of a call's reply that the estimate of commandBytes covers.
	smallReplyBytes = 256
)

// digest identifies a script.
type digest [digestBytes]byte

func digestOf(source []byte) (d digest) {
	sum := sha1.Sum(source)
	hex.Encode(d[:], sum[:])
	return d
}

// parseDigest converts b to lowercase. If b has the wrong length, it returns the zero digest, which no script has.
func parseDigest(b []byte) (d digest) {
	if len(b) == digestBytes {
		for i, c := range b {
			if c >= 'A' && c <= 'Z' {
				c += 'a' - 'A'
			}
			d[i] = c
		}
	}
	return d
}

// planEval implements EVAL and EVALSHA, or their read-only forms if access is readOnlyScript.
func planEval(proc procedure, access writeAccess) planFunc {
	return func(s *session, args [][]byte) string {
		numKeys, ok := parseInt(args[2])
		switch {
		case proc == procEvalSHA && len(args[1]) != digestBytes:
			return errNoScript
		case !ok:
			return errNotInteger
		case numKeys > int64(len(args)-3):
			return "ERR Number of keys can't be greater than number of args"
		case numKeys < 0:
			return "ERR Number of keys can't be negative"
		}
		access := access
		if access == mayWrite {
			access = s.scriptAccess()
		}
		if !s.requestID.IsZero() && access != mayWrite {
			return access.errorText() // storing the request ID is a write
		}
		if errText := s.planCall(proc, access, args[3:3+numKeys], args[1:2], args[3+numKeys:]); errText != "" {
			return errText
		}
		if !s.requestID.IsZero() {
			store.SetFingerprint(&s.sub.Ops[len(s.sub.Ops)-1], evalFingerprint(proc, args))
		}
		return ""
	}
}

// scriptAccess returns the access of a script to the selected tenant.
func (s *session) scriptAccess() writeAccess {
	if s.caller.Check(auth.TenantWrite, s.tenant) != quipu.CodeOK {
		return readOnlyToken
	}
	return s.tenantAccess()
}

// evalFingerprint hashes the script's digest, the number of keys, the keys and the arguments. EVAL and EVALSHA of one script
// are thus the same request. Fingerprints are stored, so the result must never change.
func evalFingerprint(proc procedure, args [][]byte) uint64 {
	d := parseDigest(args[1])
	if proc == procEval {
		d = digestOf(args[1])
	}
	var buf [256]byte
	return xxhash.Sum64(appendArgs(append(buf[:0], d[:]...), args[2:]))
}

func appendArgs(dst []byte, args [][]byte) []byte {
	for _, a := range args {
		dst = append(binary.AppendUvarint(dst, uint64(len(a))), a...)
	}
	return dst
}

// parseArgs is the reverse of appendArgs. It appends the arguments, which alias data, to args.
func parseArgs(args [][]byte, data []byte) (_ [][]byte, ok bool) {
	for len(data) > 0 {
		length, n := binary.Uvarint(data)
		if n <= 0 || length > uint64(len(data)-n) {
			return args, false
		}
		args, data = append(args, data[n:n+int(length)]), data[n+int(length):]
	}
	return args, true
}

var scriptHelp = []string{
	"SCRIPT <subcommand> [<arg> ...]. Subcommands are:",
	"LOAD <script>", "    Add a script to the cache of the selected database, and return its SHA-1 digest.",
	"EXISTS <sha1> [<sha1> ...]", "    Report whether each script is in the cache.",
	"FLUSH [ASYNC|SYNC]", "    Empty the cache of the selected database.",
	"KILL", "    Always fails with NOTBUSY, because a script stops by itself at its limit.",
	"HELP", "    Print this help.",
}

func planScript(s *session, args [][]byte) string {
	switch sub := lowerKeyword(args[1]); {
	case sub == "load" && len(args) == 3:
		return s.planCall(procLoad, readOnlyScript, nil, args[2:], nil)
	case sub == "exists" && len(args) > 2:
		return s.planCall(procExists, readOnlyScript, nil, args[2:], nil)
	case sub == "flush" && validateFlushArgs(args[1:]) != "":
		return "ERR SCRIPT FLUSH only support SYNC|ASYNC option"
	case sub == "flush" && s.checkWritable() != "":
		return s.checkWritable()
	case sub == "flush":
		return s.planCall(procFlush, readOnlyScript, nil, nil, nil)
	case sub == "kill" && len(args) == 2:
		return "NOTBUSY No scripts in execution right now."
	case sub == "help" && len(args) == 2:
		return s.replyRaw(func(w *writer) {
			w.array(len(scriptHelp))
			for _, line := range scriptHelp {
				w.simple(line)
			}
		})
	case sub == "load", sub == "exists", sub == "kill", sub == "help":
		return "ERR wrong number of arguments for 'script|" + sub + "' command"
	}
	return "ERR unknown subcommand '" + sanitize(args[1]) + "'. Try SCRIPT HELP."
}

// planTransactionCall plans a transaction that lists a key as one call, because only a call can read a listing between two
// writes. If the listing exceeds a limit, the whole call fails. A later command therefore cannot delete data that was not returned.
func (s *session) planTransactionCall(txn *transaction) string {
	var keys, commands [][]byte
	for _, args := range txn.commands {
		c := s.server.commands.lookup(args[0])
		if errText := s.authorize(c.ruleFor(args), c.name, s.tenant); errText != "" {
			return errText
		}
		if !c.runsInCall() {
			return "ERR " + c.name + " is not supported in a transaction that lists a set or a hash"
		}
		for _, key := range c.keys.of(args) {
			if naming.IsValid(unsafeString(key)) { // otherwise only this command fails
				keys = append(keys, key)
			}
		}
		commands = append(commands, appendArgs(nil, args))
	}
	return s.planCall(procTransaction, s.scriptAccess(), keys, commands, nil)
}

// planCall plans a call on the given keys. The procedure's arguments are head followed by tail.
func (s *session) planCall(proc procedure, access writeAccess, keys, head, tail [][]byte) string {
	size := 0
	for _, list := range [...][][]byte{keys, head, tail} {
		for _, a := range list {
			size += len(a) + 3 // a uvarint of three bytes is enough for any argument within the limit
		}
	}
	if size+6 > limit.CallBytes { // the flag, the number of keys, the procedure and the access
		return "ERR a script with its keys and arguments, or a transaction that lists a set or a hash, is limited to 128 KiB"
	}
	if len(keys) > limit.CallNames {
		return fmt.Sprintf("ERR a script, or a transaction that lists a set or a hash, is limited to %d keys", limit.CallNames)
	}
	op := quipu.Op{Kind: store.KindCall}
	var names [8]string
	call := store.Call{Names: names[:0]}
	for _, key := range keys {
		name, errText := parseKey(key)
		if errText != "" {
			return errText
		}
		call.Names = append(call.Names, name)
	}
	if len(keys) > 0 {
		op.Name = unsafeString(keys[0])
	}
	start := len(s.calls)
	s.calls = append(call.Append(s.calls), byte(proc), byte(access))
	s.calls = appendArgs(appendArgs(s.calls, head), tail)
	s.lastCall = s.calls[start:]
	store.SetPayload(&op, unsafeString(s.lastCall))
	s.burstBytes += s.server.burstBytes / maxBurstCalls
	return s.planSingle(op, renderCall)
}

func renderCall(s *session, r *reply, results []quipu.Result) {
	switch code := results[r.first].Code; code {
	case quipu.CodeOK, quipu.CodeAborted:
	case quipu.CodeBusy, store.CodeDeferred:
		s.out.error(errCallBusy)
		return
	case quipu.CodeTooLarge:
		s.out.error(errEffectsTooLarge)
		return
	default:
		s.out.error(s.failureText(code, r))
		return
	}
	text := s.sub.Reply(r.first)
	start := len(s.out.buf)
	switch {
	case len(text) > smallReplyBytes && !s.reserveForReply(len(text)):
		s.out.error("UNKNOWN the node has no memory for the reply; the command may have been applied")
	case !s.out.copyReply(text):
		s.out.buf = s.out.buf[:start]
		s.out.error("UNKNOWN the reply is missing or malformed; the command may have been applied")
	}
	if text != "" {
		s.sub.Replies[r.first] = "" // only the copy is accounted for
	}
}

// copyReply writes one complete RESP3 reply in the writer's protocol, and counts the errors in it. It returns false if
// the reply is malformed, and may then have written a part of it.
func (w *writer) copyReply(rest string) bool {
	for pending := 1; pending > 0; pending-- {
		end := strings.Index(rest, "\r\n")
		if end < 1 {
			return false
		}
		kind, text := rest[0], rest[1:end]
		size, n := end+2, 0
		if strings.IndexByte("$=*~%", kind) >= 0 {
			var err error
			if n, err = strconv.Atoi(text); err != nil || n < 0 || n > len(rest) {
				return false
			}
		}
		switch kind {
		case '$', '=':
			if size += n + 2; size > len(rest) {
				return false
			}
			text = rest[end+2 : size-2]
		case '*', '~':
			pending += n
		case '%':
			pending += 2 * n
		case '-':
			w.errors.Add(1)
		}
		w.copyElement(rest[:size], text, n)
		rest = rest[size:]
	}
	return rest == ""
}

// copyElement writes a RESP3 scalar or header in the writer's protocol. text is its content, and n is its length.
func (w *writer) copyElement(encoded, text string, n int) {
	switch kind := encoded[0]; {
	case w.resp3, kind == ':', kind == '$', kind == '*', kind == '+', kind == '-':
		w.buf = append(w.buf, encoded...)
	case kind == '_':
		w.null()
	case kind == '#':
		w.oneIf(text == "t")
	case kind == '~':
		w.set(n)
	case kind == '%':
		w.dict(n)
	case kind == '=':
		w.bulk(text[min(len("txt:"), n):])
	default: // a double or a big number
		w.bulk(text)
	}
}
