package respapi

import (
	"crypto/sha1"
	"encoding/binary"
	"encoding/hex"
	"fmt"

	"github.com/cespare/xxhash/v2"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/respapi/resp"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

// This file implements the connection's side of EVAL, SCRIPT and transactions that list a key. Each
// becomes one store.Call, which an Evaluator runs on the node that orders the tenant's writes. Plan
// functions return an error text, or "" on success; see the command type.
//
// The Input of a call has these parts:
//
//	1 byte  a procedure
//	1 byte  a writeAccess
//	        the procedure's arguments, each with its uvarint length
//
// The reply is always in RESP3, and renderCall converts it for a RESP2 connection. A stored reply
// can therefore be replayed in either protocol.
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
	readOnlyNode
	unsafeDatabase
	afterFailedSelect // an evaluator of release 0.3.0 treats it like readOnlyScript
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
	case readOnlyNode:
		return codeText(quipu.CodeReadOnly)
	case unsafeDatabase:
		return codeText(quipu.CodeUnsafeDatabase)
	case afterDeniedLogin:
		return "NOAUTH the last AUTH failed; writes are rejected until AUTH succeeds"
	case afterDeniedSelect:
		return "NOPERM the last SELECT was denied; writes are rejected until SELECT succeeds"
	case afterFailedSelect:
		return "ERR the last SELECT failed; writes are rejected until SELECT succeeds; " +
			"the database in a URL must be a number from 0 to 999999"
	}
	return "ERR Write commands are not allowed from read-only scripts."
}

const (
	errNoScript        = "NOSCRIPT No matching script. Please use EVAL."
	errCallBusy        = "BUSY the node's queue, or a commit's capacity for scripts, is full; the command was not applied"
	errEffectsTooLarge = "ERR the writes and the reply of a script, or of a transaction that lists a set or a hash, " +
		"are limited to 256 KiB, the reply under QUIPU.ONCE to 4 KiB, and a transaction to one log entry; " +
		"the command was not applied"

	// digestBytes is the length of a script's digest, which is its SHA-1 hash in hexadecimal.
	digestBytes = 2 * sha1.Size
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

// parseDigest converts b to lowercase. If b has the wrong length, it returns the zero digest, which
// no script has.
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
func planEval(proc procedure, access writeAccess) controlFunc {
	return func(d *dispatcher, args [][]byte) string {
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
			access = d.client.scriptAccess()
		}
		if access == mayWrite {
			access = d.nodeAccess
		}
		if !d.planner.requestID.IsZero() && access != mayWrite {
			return access.errorText() // storing the request ID is a write
		}
		keys, argv := args[3:3+numKeys], args[3+numKeys:]
		if errText := planCall(&d.planner, proc, access, keys, args[1:2], argv); errText != "" {
			return errText
		}
		if !d.planner.requestID.IsZero() {
			ops := d.burst.sub.Ops
			ops[len(ops)-1].Options.Fingerprint = evalFingerprint(proc, args)
		}
		return ""
	}
}

// evalFingerprint hashes the script's digest, the number of keys, the keys and the arguments. EVAL
// and EVALSHA of one script are thus the same request. Fingerprints are stored, so the result must
// never change.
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
		args = append(args, data[n:n+int(length)])
		data = data[n+int(length):]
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

func planScript(d *dispatcher, args [][]byte) string {
	switch sub := lowerKeyword(args[1]); {
	case sub == "load" && len(args) == 3:
		return planCall(&d.planner, procLoad, readOnlyScript, nil, args[2:], nil)
	case sub == "exists" && len(args) > 2:
		return planCall(&d.planner, procExists, readOnlyScript, nil, args[2:], nil)
	case sub == "flush" && validateFlushArgs(args[1:]) != "":
		return "ERR SCRIPT FLUSH only support SYNC|ASYNC option"
	case sub == "flush" && d.client.db.checkWritable() != "":
		return d.client.db.checkWritable()
	case sub == "flush":
		return planCall(&d.planner, procFlush, readOnlyScript, nil, nil, nil)
	case sub == "kill" && len(args) == 2:
		return "NOTBUSY No scripts in execution right now."
	case sub == "help" && len(args) == 2:
		return d.burst.replyRaw(func(w *resp.Writer) {
			w.Array(len(scriptHelp))
			for _, line := range scriptHelp {
				w.Simple(line)
			}
		})
	case sub == "load", sub == "exists", sub == "kill", sub == "help":
		return "ERR wrong number of arguments for 'script|" + sub + "' command"
	}
	return "ERR unknown subcommand '" + sanitize(args[1]) + "'. Try SCRIPT HELP."
}

// planTransactionCall plans a transaction that lists a key as one call, because only a call can
// read a listing between two writes. If the listing exceeds a limit, the whole call fails. A later
// command therefore cannot delete data that was not returned.
func planTransactionCall(d *dispatcher, txn *transaction) string {
	var keys, commands [][]byte
	for _, args := range txn.commands {
		c := d.server.commands.lookup(args[0])
		if errText := d.authorize(c.ruleFor(args), c.name, d.client.db.tenant); errText != "" {
			return errText
		}
		if !c.runsInCall() {
			return "ERR " + c.name + " is not supported in a transaction that lists a set or a hash"
		}
		for _, key := range c.keys.of(args) {
			if quipu.IsValidName(unsafeString(key)) { // otherwise only this command fails
				keys = append(keys, key)
			}
		}
		commands = append(commands, appendArgs(nil, args))
	}
	return planCall(&d.planner, procTransaction, d.client.scriptAccess(), keys, commands, nil)
}

// planCall plans a call on the given keys. The procedure's arguments are head followed by tail.
func planCall(p *planner, proc procedure, access writeAccess, keys, head, tail [][]byte) string {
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
		return fmt.Sprintf("ERR a script, or a transaction that lists a set or a hash, is limited to %d keys",
			limit.CallNames)
	}
	op := store.Op{Kind: store.OpCall}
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
	start := len(p.burst.calls)
	p.burst.calls = append(call.Append(p.burst.calls), byte(proc), byte(access))
	p.burst.calls = appendArgs(appendArgs(p.burst.calls, head), tail)
	p.burst.numCalls++
	store.SetPayload(&op, unsafeString(p.burst.calls[start:]))
	return p.planSingle(op, renderCall)
}

func renderCall(rd *renderer, r *reply, results []store.Result) {
	switch code := results[r.first].Code; code {
	case quipu.CodeOK, quipu.CodeAborted:
	case quipu.CodeBusy, store.CodeDeferred:
		rd.out.Error(errCallBusy)
		return
	case quipu.CodeTooLarge:
		rd.out.Error(errEffectsTooLarge)
		return
	default:
		rd.out.Error(rd.failureText(code, r))
		return
	}
	result := &rd.burst.sub.Results[r.first]
	text := result.Reply
	result.Reply = "" // only the copy is accounted for
	start := rd.out.Len()
	switch {
	case len(text) > smallReplyBytes && !rd.reserveForReply(len(text)):
		rd.out.Error("UNKNOWN the node has no memory for the reply; the command may have been applied")
	case !rd.out.CopyReply(text):
		rd.out.Truncate(start)
		rd.out.Error("UNKNOWN the reply is missing or malformed; the command may have been applied")
	}
}
