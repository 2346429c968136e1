package httpapi

import (
	"context"
	"encoding/base64"
	"net/http"
	"sync"
	"time"

	"github.com/go-json-experiment/json/jsontext"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/wire"
)

type importRequestJSON struct {
	IDs importedIDs `json:"ids" minItems:"1" maxItems:"1000"`
}

// importedIDs is a list of request IDs. Decoding fails as soon as it exceeds limit.ListPage elements.
type importedIDs []wire.UsedID

// UnmarshalJSONFrom implements json.UnmarshalerFrom.
func (ids *importedIDs) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	return decodeList(d, (*[]wire.UsedID)(ids), "ids", limit.ListPage)
}

type importResponseJSON struct {
	New int `json:"new" doc:"Number of request IDs that the cluster did not already have."`
}

// migrationAPI serves the routes that export and import request IDs.
type migrationAPI struct {
	*failStop
	ids      store.IDMigrator
	deadline time.Duration
	// importMu allows one import at a time. Imports bypass the pool's bounded queue, so they need their own limit.
	importMu sync.Mutex
}

func (a *migrationAPI) routes() []route {
	const path = "/v1/request-ids"
	return []route{
		{
			method: "GET", path: path, id: "listRequestIDs", tag: "migration", rule: auth.ClusterAdmin,
			summary: "List the retained request IDs in unspecified order.",
			handler: a.handleListRequestIDs, query: []queryParameter{limitParam, cursorParam}, response: wire.UsedIDPage{},
		},
		{
			method: "POST", path: path, id: "importRequestIDs", tag: "migration", rule: auth.ClusterAdmin,
			summary: "Import request IDs from another cluster without applying their operations.",
			handler: a.handleImportRequestIDs, request: importRequestJSON{}, response: importResponseJSON{},
			errorStatuses: []int{http.StatusConflict},
		},
	}
}

func (a *migrationAPI) handleListRequestIDs(w http.ResponseWriter, r *http.Request) error {
	// Parse the request like a list of tenants, which also has no tenant in its path.
	req, err := parseListRequest(r, store.ListTenants, store.KindNone)
	if err == nil {
		err = connOf(r).reserve(req.Limit * hiddenNameBytes) // each entry has a name in addition to its tenant
	}
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(r.Context(), a.deadline)
	defer cancel()
	defer a.crashOnPanic()
	page, err := a.ids.UsedIDs(ctx, req.After, req.Limit)
	if err != nil {
		return err
	}
	response := wire.UsedIDPage{
		IDs: make([]wire.UsedID, len(page.IDs)), Cursor: base64.RawURLEncoding.EncodeToString([]byte(page.Next)),
		RetentionMs: page.RetentionMs, MaxClockSkewMs: page.MaxClockSkewMs,
	}
	for i := range page.IDs {
		u := &page.IDs[i]
		receipt := base64.RawURLEncoding.EncodeToString(u.Append(nil))
		response.IDs[i] = wire.UsedID{Tenant: u.Tenant, Name: u.Name, Key: u.ID.String(), Ordinal: u.ID.Ordinal, Receipt: receipt}
	}
	return writeJSON(w, r, response)
}

// parseUsedID validates and converts j.
func parseUsedID(j *wire.UsedID) (u store.UsedID, err error) {
	u.Tenant, u.Name = j.Tenant, j.Name
	op := store.Op{Kind: store.KindAdd, Tenant: u.Tenant, Name: u.Name} // stands for the write that used the ID
	if u.Name == "" {
		op.Kind = store.KindDropTenant
	}
	if err := wire.CheckReserved(op.Kind, op.Tenant); err != nil {
		return u, err
	}
	if err := wire.Validate(op, true /* allowHidden */); err != nil {
		return u, err
	}
	if u.ID, err = store.ParseRequestID(j.Key); err != nil {
		return u, err
	}
	u.ID.Ordinal = j.Ordinal
	receipt, err := base64.RawURLEncoding.DecodeString(j.Receipt)
	if err == nil {
		u.Receipt, err = store.ParseReceipt(receipt)
	}
	if err != nil {
		return u, quipu.Invalid("receipt", "is malformed or was exported by another release of Quipu; migrate with --skip-request-ids")
	}
	return u, nil
}

func (a *migrationAPI) handleImportRequestIDs(w http.ResponseWriter, r *http.Request) error {
	var body importRequestJSON
	err := decode(w, r, &body)
	if err != nil {
		return err
	}
	if len(body.IDs) == 0 {
		return quipu.Invalid("ids", "is empty")
	}
	ids := make([]store.UsedID, len(body.IDs))
	for i := range ids {
		if ids[i], err = parseUsedID(&body.IDs[i]); err != nil {
			return elementError(err, "ids/", "request ID", i)
		}
	}
	if err := authorize(r.Context(), auth.ClusterAdmin, ""); err != nil { // the body may have arrived slowly
		return err
	}
	if !a.importMu.TryLock() {
		return &quipu.Error{Code: quipu.CodeBusy, Message: "another request ID import is in progress on this node; retry later"}
	}
	defer a.importMu.Unlock()
	ctx, cancel := context.WithTimeout(r.Context(), a.deadline)
	defer cancel()
	defer a.crashOnPanic()
	imported, err := a.ids.ImportIDs(ctx, ids)
	if err != nil {
		return err
	}
	return writeJSON(w, r, importResponseJSON{imported})
}
