package httpapi

import (
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strconv"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/store"
)

// nameAPI serves counters, sets, hashes and tenants.
type nameAPI struct {
	*executor
	allowFlush func() bool // see Config.AllowFlush
}

func (a nameAPI) routes() []route {
	return slices.Concat(a.counterRoutes(), a.itemSetRoutes(), a.hashRoutes(), a.tenantRoutes())
}

func (a nameAPI) counterRoutes() []route {
	const counters, counter = tenantPath + "/counters", tenantPath + "/counters/{name}"
	return tagged("counters",
		endpoint("POST", counter+"/add", "addToCounter", "Add to a counter. A new counter starts at 0.",
			writeRoute(a, store.OpAdd, (*addJSON).apply)),
		endpoint("POST", counter+"/reset", "resetCounter", "Set a counter to 0 and return its previous value.",
			writeRoute(a, store.OpReset, (*resetJSON).apply)),
		endpoint("GET", counter, "getCounter", "Read a counter.",
			a.readRoute(store.OpGet, counterResponseJSON{})),
		endpoint("PUT", counter, "setCounter", "Set a counter.",
			writeRoute(a, store.OpSet, (*putJSON).apply)),
		endpoint("DELETE", counter, "deleteCounter", "Delete a counter.",
			a.deleteRoute(store.TypeCounter)),
		endpoint("GET", counters, "listCounters", "List counters, sorted by name.",
			a.listRoute(store.ListNames, store.TypeCounter)),
	)
}

func (a nameAPI) itemSetRoutes() []route {
	const sets, set = tenantPath + "/sets", tenantPath + "/sets/{name}"
	const addItemsSummary = "Atomically add items to a set (up to 512 KiB with a table store). Duplicates count once."
	addItems := route{
		rule:     auth.TenantWrite,
		handler:  a.handleAddItems,
		request:  addItemsJSON{},
		response: addItemsResponseJSON{},
		writes:   true,
	}
	return tagged("sets",
		endpoint("GET", sets, "listSets", "List sets, sorted by name.",
			a.listRoute(store.ListNames, store.TypeSet)),
		endpoint("GET", set+"/items", "listItems", "List the items of a set in sorted order.",
			a.listRoute(store.ListItems, store.TypeSet)),
		endpoint("POST", set+"/items", "addItems", addItemsSummary, addItems),
		endpoint("PUT", set+"/items/{item}", "addItem", "Add one item.",
			writeRoute(a, store.OpAddItem, noBody)),
		endpoint("DELETE", set+"/items/{item}", "removeItem", "Remove one item.",
			writeRoute(a, store.OpRemoveItem, noBody)),
		endpoint("GET", set+"/items/{item}", "hasItem", "Check whether an item is in the set.",
			a.readRoute(store.OpHasItem, memberJSON{})),
		endpoint("GET", set+"/count", "countItems", "Count a set's distinct items.",
			a.readRoute(store.OpCount, countJSON{})),
		endpoint("DELETE", set, "deleteSet", "Delete a set.",
			a.deleteRoute(store.TypeSet)),
	)
}

func (a nameAPI) hashRoutes() []route {
	const hashes, hash = tenantPath + "/hashes", tenantPath + "/hashes/{name}"
	const field = hash + "/fields/{field}"
	return tagged("hashes",
		endpoint("GET", hashes, "listHashes", "List hashes with their numbers of fields, sorted by name.",
			a.listRoute(store.ListNames, store.TypeHash)),
		endpoint("GET", hash+"/fields", "listFields", "List the fields of a hash with their values, sorted by name.",
			a.listRoute(store.ListItems, store.TypeHash)),
		endpoint("POST", field+"/add", "addToField", "Add to a field. A new field starts at 0.",
			writeRoute(a, store.OpAddField, (*addFieldJSON).apply)),
		endpoint("GET", field, "getField", "Read a field.",
			a.readRoute(store.OpGetField, fieldResponseJSON{})),
		endpoint("PUT", field, "setField", "Set a field.",
			writeRoute(a, store.OpSetField, (*putFieldJSON).apply)),
		endpoint("DELETE", field, "removeField", "Remove a field. Removing the last field deletes the hash.",
			writeRoute(a, store.OpRemoveField, noBody)),
		endpoint("DELETE", hash, "deleteHash", "Delete a hash.",
			a.deleteRoute(store.TypeHash)),
	)
}

func (a nameAPI) tenantRoutes() []route {
	list := route{
		rule:     auth.AnyToken,
		handler:  a.handleList(store.ListTenants, store.TypeNone),
		query:    pageQuery,
		response: tenantsJSON{},
	}
	const dropSummary = "Delete all data of a tenant, including its usage history, quotas and time zone."
	drop := route{
		rule:            auth.TenantAdmin,
		handler:         a.handleDropTenant,
		response:        writeResponseJSON{},
		writes:          true,
		noPreconditions: true,
	}
	return tagged("tenants",
		endpoint("GET", "/v1/tenants", "listTenants", "List tenants.", list),
		endpoint("DELETE", tenantPath, "dropTenant", dropSummary, drop),
	)
}

// writeRoute returns a route for handleWrite.
func writeRoute[Body any](a nameAPI, kind store.Kind, apply func(*Body, *store.Op) error) route {
	r := route{
		rule: auth.TenantWrite, handler: handleWrite(a, kind, apply), response: writeResponseJSON{},
		writes: true, etag: kind != store.OpDelete,
	}
	if reflect.TypeFor[Body]().NumField() > 0 {
		r.request = *new(Body)
	}
	return r
}

// deleteRoute returns a route that deletes a name only if it has the given type.
func (a nameAPI) deleteRoute(typ store.NameType) route {
	return writeRoute(a, store.OpDelete, func(_ *struct{}, op *store.Op) error {
		op.Options.RequireType = typ
		return nil
	})
}

// readRoute returns a route for handleRead.
func (a nameAPI) readRoute(kind store.Kind, response any) route {
	r := route{
		rule: auth.TenantRead, handler: a.handleRead(kind), query: readQuery, response: response,
		etag: kind == store.OpGet || kind == store.OpGetField, errorStatuses: []int{http.StatusConflict},
	}
	if kind != store.OpCount {
		r.errorStatuses = append(r.errorStatuses, http.StatusNotFound)
	}
	return r
}

// handleWrite returns the handler for one write operation. apply completes the operation from the request body.
func handleWrite[Body any](a nameAPI, kind store.Kind, apply func(*Body, *store.Op) error) handlerFunc {
	return func(w http.ResponseWriter, r *http.Request) error {
		body := new(Body)
		op, err := parseWrite(w, r, kind, body)
		if err != nil {
			return err
		}
		if err := apply(body, &op); err != nil {
			return err
		}
		if err := op.Validate(); err != nil {
			return err
		}
		op.Options = nilIfZero(op.Options)
		results, err := a.write(r, []store.Op{op}, nil)
		if err != nil {
			return err
		}
		res := &results[0]
		a.setIdempotencyHeaders(w, op.ID(), res.Replayed)
		if res.Type != store.TypeNone {
			setETag(w, res.Revision)
		}
		return writeJSON(w, r, newWriteResponse(&op, res))
	}
}

func newWriteResponse(op *store.Op, r *store.Result) writeResponseJSON {
	resp := writeResponseJSON{Value: r.Value, Revision: r.Revision, Replayed: r.Replayed}
	switch op.Kind {
	case store.OpAdd, store.OpAddField:
		resp.Applied = r.Delta()
	case store.OpReset, store.OpSet, store.OpDelete, store.OpSetField, store.OpRemoveField:
		resp.Old = &r.Old
	}
	switch op.Kind {
	case store.OpAddItem, store.OpRemoveItem, store.OpRemoveField, store.OpExpire, store.OpReset, store.OpDelete:
		resp.Changed = &r.Changed
	case store.OpAddField, store.OpSetField:
		resp.Changed = new(r.Changed && !r.MemberExisted)
	}
	resp.TTLMs = ttl(r.ExpireAt, r.Now)
	return resp
}

func setETag(w http.ResponseWriter, revision uint64) {
	w.Header().Set("Etag", `"`+strconv.FormatUint(revision, 10)+`"`) // the canonical spelling saves a conversion
}

// ttl returns the milliseconds left until expireAt (at least 1), or 0 if there is no expiry.
func ttl(expireAt, now int64) int64 {
	if expireAt == 0 {
		return 0
	}
	return max(expireAt-now, 1)
}

func (a nameAPI) handleDropTenant(w http.ResponseWriter, r *http.Request) error {
	if a.allowFlush == nil || !a.allowFlush() {
		return forbidden("deleting tenants is disabled on this node (--flush=off)")
	}
	return handleWrite(a, store.OpDropTenant, noBody)(w, r)
}

// handleRead returns the handler for OpGet, OpGetField, OpHasItem or OpCount.
func (a nameAPI) handleRead(kind store.Kind) handlerFunc {
	return func(w http.ResponseWriter, r *http.Request) error {
		op, err := opFromPath(r, kind)
		if err != nil {
			return err
		}
		if err := op.Validate(); err != nil {
			return err
		}
		res, age, err := a.read(w, r, op)
		if err != nil {
			return err
		}
		switch kind {
		case store.OpGet:
			if !res.Existed {
				return notFound(age, "counter %q not found in tenant %q", op.Name, op.Tenant)
			}
			setETag(w, res.Revision)
			counter := quipu.Counter{Name: op.Name, Value: res.Value, Revision: res.Revision, TTLMs: ttl(res.ExpireAt, res.Now)}
			return writeJSON(w, r, counterResponseJSON{counter, age})
		case store.OpGetField:
			if !res.MemberExisted {
				return notFound(age, "field %q not found in hash %q of tenant %q", op.Member, op.Name, op.Tenant)
			}
			setETag(w, res.Revision)
			return writeJSON(w, r, fieldResponseJSON{quipu.Field{Name: op.Member, Value: res.Value}, age})
		case store.OpHasItem:
			if !res.MemberExisted {
				return notFound(age, "item %q not found in set %q of tenant %q", op.Member, op.Name, op.Tenant)
			}
			return writeJSON(w, r, memberJSON{true, age})
		default:
			return writeJSON(w, r, countJSON{res.Value.Floor(), age})
		}
	}
}

// handleAddItems atomically adds several items to one set.
func (a nameAPI) handleAddItems(w http.ResponseWriter, r *http.Request) error {
	var body addItemsJSON
	base, err := parseWrite(w, r, store.OpAddItem, &body)
	if err != nil {
		return err
	}
	if len(body.Items) == 0 {
		return quipu.Invalid("items", "is empty")
	}
	ops := slices.Repeat([]store.Op{base}, len(body.Items))
	for i, item := range body.Items {
		options := *base.Options
		if i > 0 {
			options.If = store.Precondition{} // check only once: the first add may change the revision
		}
		ops[i].Member, ops[i].Options = string(item), nilIfZero(&options)
		if err := quipu.ValidateItem(ops[i].Member); err != nil {
			return renameField(err, fmt.Sprint("items/", i))
		}
		if err := ops[i].Validate(); err != nil {
			return err
		}
	}
	store.AssignOrdinals(ops)
	groups := []store.Group{{Count: len(ops), AllOrNothing: true}}
	if err := a.backend.AtomicLimits().Check(ops, groups); err != nil {
		return err
	}
	results, err := a.write(r, ops, groups)
	if err != nil {
		return err
	}
	added, replayed := 0, false
	for i := range results {
		if results[i].Changed {
			added++
		}
		replayed = replayed || results[i].Replayed
	}
	a.setIdempotencyHeaders(w, base.ID(), replayed)
	return writeJSON(w, r, addItemsResponseJSON{added, results[len(results)-1].Value.Floor(), replayed})
}
