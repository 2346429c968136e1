package httpapi

import (
	"context"
	"encoding/base64"
	"fmt"
	"net/http"
	"runtime/debug"
	"strconv"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

func (s *Server) readyz(w http.ResponseWriter, _ *http.Request) {
	if err := s.cfg.Ready(); err != nil {
		w.Header().Set("Retry-After", "1")
		http.Error(w, "not ready: "+err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.Write([]byte("ready\n"))
}

func (s *Server) status(w http.ResponseWriter, r *http.Request) {
	if s.cfg.Status == nil {
		notFound(w, r, "no status is served")
		return
	}
	v, err := s.cfg.Status(r.Context())
	if err != nil {
		fail(w, r, err)
		return
	}
	writeJSON(w, r, http.StatusOK, v)
}

// target reads the path, and refuses a write to a reserved tenant.
func target(r *http.Request, kind quipu.Kind) (quipu.Op, error) {
	op := quipu.Op{Kind: kind, Tenant: r.PathValue("tenant"), Name: r.PathValue("name"), Item: r.PathValue("item")}
	if err := quipu.ValidateTenant(op.Tenant); err != nil {
		return op, err
	}
	if !kind.Reads() && quipu.Reserved(op.Tenant) {
		return op, &quipu.Error{Code: quipu.CodeReserved, Field: "tenant"}
	}
	return op, nil
}

func newAnswer(op *quipu.Op, r *quipu.Result) answerJSON {
	a := answerJSON{Value: r.Value, Applied: r.Delta, Revision: r.Revision, Replayed: r.Replayed}
	switch op.Kind {
	case quipu.KindReset, quipu.KindSet, quipu.KindDelete:
		a.Old = &r.Old
	case quipu.KindAddItem, quipu.KindRemoveItem, quipu.KindHasItem, quipu.KindExpire:
		a.Changed = &r.Changed
	}
	a.TTLMs = ttl(r.ExpireAt, r.Now)
	if r.NotUnique {
		a.Unique = new(bool)
	}
	return a
}

// commit runs operations within the deadline and returns their results.
func (s *Server) commit(r *http.Request, ops []quipu.Op, groups []store.Group) []quipu.Result {
	ctx, cancel := context.WithTimeout(r.Context(), s.cfg.Deadline)
	defer cancel()
	results := make([]quipu.Result, len(ops))
	s.cfg.Backend.Do(ctx, ops, groups, results)
	return results
}

// guard is deferred around calls of the store, reads included: it may commit the batches
// of all callers on this very goroutine. A panic in there is a broken invariant and must
// end the process; net/http would catch it, and leave a node that is ready but commits
// nothing any more.
func (s *Server) guard() {
	if p := recover(); p != nil {
		s.crash(p, debug.Stack())
	}
}

// guarded is the backend behind guard, guardedIDs the request ids.
type (
	guarded struct {
		Backend
		s *Server
	}
	guardedIDs struct {
		ids store.RequestIDs
		s   *Server
	}
)

func (g guarded) Do(ctx context.Context, ops []quipu.Op, groups []store.Group, results []quipu.Result) {
	defer g.s.guard()
	g.Backend.Do(ctx, ops, groups, results)
}

func (g guarded) Read(ctx context.Context, ops []quipu.Op, results []quipu.Result) error {
	defer g.s.guard()
	return g.Backend.Read(ctx, ops, results)
}

func (g guarded) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	defer g.s.guard()
	return g.Backend.List(ctx, req)
}

func (g guardedIDs) UsedIDs(ctx context.Context, cursor string, limit int) (store.UsedPage, error) {
	defer g.s.guard()
	return g.ids.UsedIDs(ctx, cursor, limit)
}

func (g guardedIDs) Remember(ctx context.Context, ids []store.UsedID) (int, error) {
	defer g.s.guard()
	return g.ids.Remember(ctx, ids)
}

// crash ends the process with a panic that nobody catches.
func crash(p any, stack []byte) {
	go panic(fmt.Sprintf("%v\n\n%s", p, stack))
	select {} // the request is never answered
}

// run executes one writing operation and answers.
func (s *Server) run(w http.ResponseWriter, r *http.Request, op quipu.Op) {
	if err := op.Validate(); err != nil {
		fail(w, r, err)
		return
	}
	res := &s.commit(r, []quipu.Op{op}, nil)[0]
	if res.Code != quipu.CodeOK {
		writeProblem(w, r, resultProblem(res))
		return
	}
	s.remembered(w, op.ID(), res.Replayed)
	if res.Kind != quipu.KindNone {
		tag(w, res.Revision)
	}
	writeJSON(w, r, http.StatusOK, newAnswer(&op, res))
}

// tag tells the name's revision, if it has one: sets in a foreign database have none.
func tag(w http.ResponseWriter, revision uint64) {
	if revision != 0 {
		w.Header().Set("ETag", `"`+strconv.FormatUint(revision, 10)+`"`)
	}
}

func (s *Server) add(w http.ResponseWriter, r *http.Request) {
	var body addJSON
	s.write(w, r, quipu.KindAdd, &body, func(op *quipu.Op) (err error) {
		op.Value = 1
		if body.Delta != nil {
			op.Value = *body.Delta
		}
		if err := body.into(op.Options); err != nil {
			return err
		}
		op.Options.Expiry, err = body.expiry()
		return err
	})
}

func (s *Server) put(w http.ResponseWriter, r *http.Request) {
	var body putJSON
	s.write(w, r, quipu.KindSet, &body, func(op *quipu.Op) (err error) {
		if body.Value == nil {
			return quipu.Invalid("value", "is missing")
		}
		op.Value = *body.Value
		op.Options.Expiry, err = body.expiry()
		return err
	})
}

func (s *Server) reset(w http.ResponseWriter, r *http.Request) {
	var body resetJSON
	s.write(w, r, quipu.KindReset, &body, func(op *quipu.Op) (err error) {
		op.Options.Expiry, err = body.expiry()
		return err
	})
}

func (s *Server) remove(kind quipu.NameKind) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		s.write(w, r, quipu.KindDelete, &struct{}{}, func(op *quipu.Op) error {
			op.Options.RequireKind = kind
			return nil
		})
	}
}

func (s *Server) item(kind quipu.Kind) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		s.write(w, r, kind, &struct{}{}, func(*quipu.Op) error { return nil })
	}
}

func (s *Server) dropTenant(w http.ResponseWriter, r *http.Request) {
	s.write(w, r, quipu.KindDropTenant, &struct{}{}, func(*quipu.Op) error { return nil })
}

// write reads a writing call's path, headers and body, and runs it.
func (s *Server) write(w http.ResponseWriter, r *http.Request, kind quipu.Kind, body any, fill func(*quipu.Op) error) {
	op, err := target(r, kind)
	if err == nil {
		op.Options, err = headerOptions(r)
	}
	if err == nil {
		err = s.decode(w, r, body)
	}
	if err == nil {
		err = fill(&op)
	}
	if err != nil {
		fail(w, r, err)
		return
	}
	op.Options = plainOr(op.Options)
	s.run(w, r, op)
}

func (s *Server) get(w http.ResponseWriter, r *http.Request) {
	op, err := target(r, quipu.KindGet)
	if err == nil {
		err = op.Validate()
	}
	if err != nil {
		fail(w, r, err)
		return
	}
	res, age, ok := s.read(w, r, op)
	if !ok {
		return
	}
	if !res.Existed {
		p := absent(fmt.Sprintf("there is no counter %q in tenant %q", op.Name, op.Tenant))
		p.StaleJSON = age
		writeProblem(w, r, p)
		return
	}
	tag(w, res.Revision)
	writeJSON(w, r, http.StatusOK, oneCounterJSON{newCounter(op.Name, &res), age})
}

// reader is who answers the request: where it takes a stale answer, this node by
// itself, whose header then tells the age.
func (s *Server) reader(w http.ResponseWriter, r *http.Request) (store.Reader, StaleJSON) {
	if r.URL.Query().Get(consistency.name) != consistency.only {
		return s.cfg.Backend, StaleJSON{}
	}
	own, age := s.cfg.Backend.Stale()
	// Rounded up: never told too low.
	w.Header().Set("Age", strconv.FormatInt(int64((age+time.Second-1)/time.Second), 10))
	return own, StaleJSON{new(int64((age + time.Millisecond - 1) / time.Millisecond))}
}

// read runs one read; ok is false if the answer was written.
func (s *Server) read(w http.ResponseWriter, r *http.Request, op quipu.Op) (res quipu.Result, age StaleJSON, ok bool) {
	ctx, cancel := context.WithTimeout(r.Context(), s.cfg.Deadline)
	defer cancel()
	from, age := s.reader(w, r)
	results := make([]quipu.Result, 1)
	if err := from.Read(ctx, []quipu.Op{op}, results); err != nil {
		w.Header().Del("Age")
		fail(w, r, err)
		return res, age, false
	}
	if results[0].Code != quipu.CodeOK {
		p := resultProblem(&results[0])
		p.StaleJSON = age
		writeProblem(w, r, p)
		return res, age, false
	}
	return results[0], age, true
}

func newCounter(name string, r *quipu.Result) CounterJSON {
	return CounterJSON{Name: name, Value: r.Value, Revision: r.Revision, TTLMs: ttl(r.ExpireAt, r.Now)}
}

// ttl is what remains until an expiry, nil if there is none.
func ttl(expireAt, now int64) *int64 {
	if expireAt == 0 {
		return nil
	}
	return new(max(expireAt-now, 1))
}

func (s *Server) setCount(w http.ResponseWriter, r *http.Request) {
	op, err := target(r, quipu.KindCount)
	if err == nil {
		err = op.Validate()
	}
	if err != nil {
		fail(w, r, err)
		return
	}
	if res, age, ok := s.read(w, r, op); ok {
		writeJSON(w, r, http.StatusOK, countJSON{res.Value, age})
	}
}

func (s *Server) hasItem(w http.ResponseWriter, r *http.Request) {
	op, err := target(r, quipu.KindHasItem)
	if err == nil {
		err = op.Validate()
	}
	if err != nil {
		fail(w, r, err)
		return
	}
	res, age, ok := s.read(w, r, op)
	switch {
	case !ok:
	case !res.Changed:
		p := absent(fmt.Sprintf("the set %q of tenant %q does not hold %q", op.Name, op.Tenant, op.Item))
		p.StaleJSON = age
		writeProblem(w, r, p)
	default:
		writeJSON(w, r, http.StatusOK, memberJSON{true, age})
	}
}

// addItems adds several items, all or none.
func (s *Server) addItems(w http.ResponseWriter, r *http.Request) {
	var body addItemsJSON
	base, err := target(r, quipu.KindAddItem)
	var o *quipu.Options
	if err == nil {
		o, err = headerOptions(r)
	}
	if err == nil {
		err = s.decode(w, r, &body)
	}
	if err == nil && len(body.Items) == 0 {
		err = quipu.Invalid("items", "is empty")
	}
	ops := make([]quipu.Op, 0, len(body.Items))
	for i, item := range body.Items {
		if err != nil {
			break
		}
		op := base
		op.Item = item
		c := *o
		if i > 0 {
			c.If = quipu.Precondition{} // of the set before the first
		}
		op.Options = plainOr(&c)
		ops = append(ops, op)
		err = op.Validate()
	}
	if err != nil {
		fail(w, r, err)
		return
	}
	quipu.NumberIDs(ops)
	results, ok := s.atomic(w, r, ops)
	if !ok {
		return
	}
	added, replayed := 0, false
	for i := range results {
		if results[i].Changed {
			added++
		}
		replayed = replayed || results[i].Replayed
	}
	s.remembered(w, o.ID, replayed)
	writeJSON(w, r, http.StatusOK, addedJSON{added, results[len(results)-1].Value, replayed})
}

// atomic commits operations all or none; ok is false if the answer was written.
func (s *Server) atomic(w http.ResponseWriter, r *http.Request, ops []quipu.Op) ([]quipu.Result, bool) {
	results := s.commit(r, ops, []store.Group{{Count: len(ops), AllOrNothing: true}})
	if i := firstFailure(results); i >= 0 {
		writeProblem(w, r, resultProblem(&results[i]))
		return nil, false
	}
	return results, true
}

// firstFailure returns the operation for which an atomic batch failed, -1 if
// it did not: one whose outcome is unknown before all others, since it leaves the
// whole in doubt.
func firstFailure(results []quipu.Result) int {
	at := -1
	for i := range results {
		switch code := results[i].Code; {
		case code == quipu.CodeOK:
		case code == quipu.CodeUnknown:
			return i
		case at < 0, results[at].Code == quipu.CodeAborted && code != quipu.CodeAborted:
			at = i
		}
	}
	return at
}

// listRequest reads the path and query of a list.
func listRequest(r *http.Request, what store.What, kind quipu.NameKind) (store.ListRequest, error) {
	q := r.URL.Query()
	req := store.ListRequest{What: what, Tenant: r.PathValue("tenant"), Name: r.PathValue("name"), Prefix: q.Get("prefix"), Kind: kind, Limit: 100}
	if t := q.Get("limit"); q.Has("limit") {
		n, err := strconv.Atoi(t)
		if err != nil || n < 1 || n > limit.ListPage {
			return req, quipu.Invalid("limit", "is %q: it is 1 to %d", t, limit.ListPage)
		}
		req.Limit = n
	}
	after, err := base64.RawURLEncoding.DecodeString(q.Get("cursor"))
	if err != nil {
		return req, quipu.Invalid("cursor", "is malformed")
	}
	req.After = string(after)
	if what == store.Tenants {
		return req, nil
	}
	return req, quipu.ValidateTenant(req.Tenant)
}

func (s *Server) list(what store.What, kind quipu.NameKind) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		req, err := listRequest(r, what, kind)
		if err != nil {
			fail(w, r, err)
			return
		}
		ctx, cancel := context.WithTimeout(r.Context(), s.cfg.Deadline)
		defer cancel()
		from, age := s.reader(w, r)
		page, err := from.List(ctx, req)
		if err != nil {
			w.Header().Del("Age")
			fail(w, r, err)
			return
		}
		cursor := ""
		if page.More {
			cursor = base64.RawURLEncoding.EncodeToString([]byte(page.After))
		}
		writeJSON(w, r, http.StatusOK, listAnswer(what, kind, page, cursor, age))
	}
}

// listItems lists the items of a set. A counter has none, which is another
// answer than that of an absent set.
func (s *Server) listItems(w http.ResponseWriter, r *http.Request) {
	op, err := target(r, quipu.KindCount)
	if err == nil {
		err = op.Validate()
	}
	if err != nil {
		fail(w, r, err)
		return
	}
	if _, _, ok := s.read(w, r, op); ok {
		s.list(store.Items, quipu.KindNone)(w, r)
	}
}

func listAnswer(what store.What, kind quipu.NameKind, page store.ListPage, cursor string, age StaleJSON) any {
	names := make([]string, 0, len(page.Entries))
	for _, e := range page.Entries {
		names = append(names, e.Name)
	}
	switch {
	case what == store.Tenants:
		return tenantsJSON{names, cursor, age}
	case what == store.Items:
		return itemsJSON{names, cursor, age}
	case kind == quipu.KindItems:
		sets := make([]setJSON, 0, len(page.Entries))
		for _, e := range page.Entries {
			sets = append(sets, setJSON{e.Name, e.Value, e.Revision, ttl(e.ExpireAt, page.Now)})
		}
		return setsJSON{sets, cursor, age}
	default:
		counters := make([]CounterJSON, 0, len(page.Entries))
		for _, e := range page.Entries {
			counters = append(counters, CounterJSON{e.Name, e.Value, e.Revision, ttl(e.ExpireAt, page.Now)})
		}
		return countersJSON{counters, cursor, age}
	}
}
