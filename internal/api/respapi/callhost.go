package respapi

import (
	"context"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/respapi/resp"
	"github.com/quipudb/quipu/internal/store"
)

// callHost executes the commands of a script or a transaction on the store.Tx of its call. Each
// command is a burst of its own. A callHost serves one call at a time.
type callHost struct {
	commands commandTable
	burst    burst
	out      resp.Writer // the reply to the last command
	planner  planner
	renderer renderer
	callState
}

// callState is the part of a callHost that belongs to the current call.
type callState struct {
	tx       store.Tx
	db       selection
	access   writeAccess
	keys     []string
	declared map[string]bool // an index of keys, which is built only if there are many
	listings txSource

	writeDenied bool // access has stopped a command
}

func newCallHost(commands commandTable) *callHost {
	h := &callHost{commands: commands}
	h.planner = planner{burst: &h.burst, db: &h.db, env: h}
	h.renderer = renderer{burst: &h.burst, out: &h.out}
	return h
}

// begin starts a call that may use the given keys of tenant.
func (h *callHost) begin(tx store.Tx, tenant string, keys []string) {
	h.callState = callState{
		tx:       tx,
		db:       selection{tenant: tenant},
		keys:     keys,
		listings: txSource{tx: tx, out: &h.out},
	}
}

// release drops the references to the current call.
func (h *callHost) release() {
	h.burst.reset()
	h.callState = callState{}
}

// now implements environment with log time.
func (h *callHost) now() time.Time { return time.UnixMilli(h.tx.Now()) }

// mayLimitNames implements environment. Only the store knows the limits that apply to a call.
func (*callHost) mayLimitNames(string) bool { return true }

// Call implements script.Host.
func (h *callHost) Call(args [][]byte, resp3 bool) (reply []byte) {
	h.burst.reset()
	h.out.Truncate(0)
	h.out.SetRESP3(resp3)
	if errText := h.execute(args); errText != "" {
		h.out.Truncate(0)
		h.out.Error(errText)
	}
	return h.out.Bytes()
}

// execute runs one command. It either writes the reply to h.out or returns an error text.
func (h *callHost) execute(args [][]byte) (errText string) {
	c := h.commands.lookup(args[0])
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
	case c.flags&cmdWrite != 0 && h.access != mayWrite:
		h.writeDenied = true
		return h.access.errorText()
	case c.list != nil:
		if name := unsafeString(args[1]); quipu.IsValidName(name) && !h.isDeclared(name) {
			return undeclaredKey(name)
		}
		l := &lister{source: &h.listings, tenant: h.db.tenant, out: &h.out}
		return c.list(context.Background(), l, args) // the call has limits of its own
	}
	if errText := c.plan(&h.planner, args); errText != "" {
		return errText
	}
	sub := &h.burst.sub
	for i := range sub.Ops {
		switch op := &sub.Ops[i]; {
		case !h.isDeclared(op.Name):
			return undeclaredKey(op.Name)
		case op.Kind == store.OpRename && !h.isDeclared(op.Options.NewName):
			return undeclaredKey(op.Options.NewName)
		}
	}
	results := h.burst.newResults()
	h.tx.Do(sub.Ops, len(sub.Groups) > 0, results) // a command's group has all of its operations
	h.renderer.render(results)
	return ""
}

func (h *callHost) isDeclared(name string) bool {
	const maxScannedKeys = 16
	if len(h.keys) <= maxScannedKeys {
		return slices.Contains(h.keys, name)
	}
	if h.declared == nil {
		h.declared = make(map[string]bool, len(h.keys))
		for _, key := range h.keys {
			h.declared[key] = true
		}
	}
	return h.declared[name]
}

func undeclaredKey(name string) string {
	return "ERR the script did not declare the key '" + sanitize([]byte(name)) + "'; pass all keys in KEYS"
}
