package httpapi

import (
	"bytes"
	"context"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpconn"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/wire"
)

// Response bodies of POST /items. Clients depend on these exact bytes.
var (
	itemsSuccessBody      = []byte(`{"message":"Success"}`)
	itemsMissingValueBody = []byte(`{"message":"both values are required"}`)
)

// missingValueError is the path of an item's field that is missing or empty, such as "17/tenant".
type missingValueError string

func (e missingValueError) Error() string { return string(e) + " is missing" }

// fieldHeader carries a missingValueError, for which itemsMissingValueBody has no place.
const fieldHeader = "Quipu-Field"

// parseItems decodes and validates the body of POST /items.
func parseItems(ctx context.Context, gate *httpconn.DecodeGate, body []byte, id store.RequestID) ([]store.Op, error) {
	ticket := gate.Ticket()
	defer ticket.Release()
	ops := make([]store.Op, 0, min(bytes.Count(body, []byte("{")), len(body)/len(`{"id":1,"tenant":1}`), limit.BatchOps))
	var decoder itemDecoder
	err := readArray(body, "items", func(d *jsontext.Decoder, i int) error {
		item, err := decoder.read(d)
		switch {
		case err != nil:
			return decodeError(err)
		case item.ID == "":
			return missingValueError(fmt.Sprint(i, "/id"))
		case item.Tenant == "":
			return missingValueError(fmt.Sprint(i, "/tenant"))
		}
		op := store.Op{
			Kind: store.OpAddItem, Tenant: string(item.Tenant), Name: quipu.DefaultItemSet, Member: string(item.ID),
		}
		if !id.IsZero() {
			op.Options = &store.Options{ID: id}
		}
		ops = append(ops, op)
		if err := wire.CheckReserved(op.Kind, op.Tenant); err != nil {
			return elementError(err, "", "item", i)
		}
		if err := op.Validate(); err != nil {
			if store.AsError(err).Field == "item" {
				err = renameField(err, "id")
			}
			return elementError(err, "", "item", i)
		}
		return ticket.Pace(ctx, i, &op)
	})
	return ops, err
}

// groupItems divides the operations of POST /items into as few atomic groups as the limits allow, and may
// reorder ops by tenant. The groups depend only on the request, so a retry replays or applies each of them
// as a whole.
func groupItems(ops []store.Op, limits pool.AtomicLimits) []store.Group {
	if !limits.Sharded {
		return []store.Group{{Count: len(ops), AllOrNothing: true}}
	}
	slices.SortStableFunc(ops, func(a, b store.Op) int { return strings.Compare(a.Tenant, b.Tenant) })
	var groups []store.Group
	space := 0 // left in the last group
	for i := range ops {
		size := store.MaxEncodedOpSize(&ops[i])
		if size > space || ops[i].Tenant != ops[i-1].Tenant {
			g := store.Group{First: i, AllOrNothing: true}
			groups, space = append(groups, g), limits.Bytes-store.MaxEncodedGroupSize(&g)
		}
		groups[len(groups)-1].Count++
		space -= size
	}
	return groups
}

// handlePostItems adds each item to the set quipu.DefaultItemSet in the item's tenant. The request is atomic
// unless the store is sharded.
func (a batchAPI) handlePostItems(w http.ResponseWriter, r *http.Request) error {
	id, body, err := readBatchRequest(w, r)
	if err != nil {
		return err
	}
	ops, err := parseItems(r.Context(), a.gate, body, id)
	if field, ok := errors.AsType[missingValueError](err); ok {
		w.Header().Set(fieldHeader, string(field))
		return writeRawJSON(w, http.StatusBadRequest, itemsMissingValueBody)
	}
	if err != nil {
		return err
	}
	if len(ops) > 0 {
		store.AssignOrdinals(ops)
		results, err := a.write(r, ops, groupItems(ops, a.backend.AtomicLimits()))
		if err != nil {
			return err
		}
		a.setBatchIdempotencyHeaders(w, id, ops, results)
	}
	return writeRawJSON(w, http.StatusOK, itemsSuccessBody)
}

func (a batchAPI) handleCountTenantItems(w http.ResponseWriter, r *http.Request) error {
	op := store.Op{Kind: store.OpCount, Tenant: r.PathValue("tenant"), Name: quipu.DefaultItemSet}
	if err := op.Validate(); err != nil {
		return err
	}
	res, _, err := a.read(w, r, op)
	if err != nil {
		return err
	}
	count := strconv.FormatInt(res.Value.Floor(), 10)
	if wantsQuotedInts(r) {
		count = strconv.Quote(count)
	}
	return writeRawJSON(w, http.StatusOK, []byte(`{"count":`+count+`}`))
}

// itemJSON is one element of the body of POST /items. Unlike the /v1 routes, that route ignores the case
// of field names and ignores unknown fields, as encoding/json does. A typo is still an error, because
// both fields are required.
type itemJSON struct {
	_      struct{} `additionalProperties:"true"`
	ID     wire.ID  `json:"id,case:ignore" minLength:"1"`
	Tenant wire.ID  `json:"tenant,case:ignore" minLength:"1"`
}

// itemDecoder reads the tokens of an itemJSON, which is faster than json.UnmarshalDecode and allocates less.
type itemDecoder struct {
	textReader
	tenant string // of the last item
}

func (r *itemDecoder) read(d *jsontext.Decoder) (item itemJSON, err error) {
	var hasID, hasTenant bool
	err = wire.EachMember(d, func(name []byte) error {
		var target *wire.ID
		var isRepeated bool
		switch {
		case bytes.EqualFold(name, []byte("id")):
			target, isRepeated, hasID = &item.ID, hasID, true
		case bytes.EqualFold(name, []byte("tenant")):
			target, isRepeated, hasTenant = &item.Tenant, hasTenant, true
		default:
			return d.SkipValue()
		}
		if isRepeated { // in another case
			return &jsontext.SyntacticError{JSONPointer: d.StackPointer(), Err: jsontext.ErrDuplicateName}
		}
		text, err := r.readID(d, r.readString)
		*target = wire.ID(text)
		return err
	})
	// A tenant's name can outlive the request, and must not keep the other strings in memory.
	if string(item.Tenant) != r.tenant {
		r.tenant = strings.Clone(string(item.Tenant))
	}
	item.Tenant = wire.ID(r.tenant)
	return item, err
}

type messageJSON struct {
	Message string `json:"message"`
}
