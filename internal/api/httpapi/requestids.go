package httpapi

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

// usedIDJSON is a request id that an operation has taken.
type usedIDJSON struct {
	Tenant  string `json:"tenant" minLength:"1"`
	Name    string `json:"name" doc:"Empty where the operation was on all of the tenant."`
	Key     string `json:"key" minLength:"1" doc:"The request id, as its client wrote it."`
	Ordinal uint32 `json:"ordinal" doc:"Which operation on the name it was under this key, from 0."`
	Kept    string `json:"kept" minLength:"1" doc:"What the cluster keeps of the operation and its answer; it means something to Quipu only."`
}

type usedIDsJSON struct {
	IDs             []usedIDJSON `json:"ids" nullable:"false"`
	Cursor          string       `json:"cursor" doc:"Empty on the last page."`
	WindowMs        int64        `json:"windowMs" doc:"For how long a request id is remembered."`
	SkewAllowanceMs int64        `json:"skewAllowanceMs" doc:"How far ahead of the cluster's time one may be."`
}

type rememberJSON struct {
	IDs []usedIDJSON `json:"ids" nullable:"false" minItems:"1" maxItems:"1000"`
}

type rememberedJSON struct {
	New int `json:"new" doc:"How many of them the cluster did not know."`
}

func (s *Server) requestIDsTable() []route {
	const path = "/v1/request-ids"
	return []route{
		{method: "GET", path: path, id: "listRequestIDs", tag: "migration", summary: "List the request ids that are remembered, in no certain order.", handler: s.listRequestIDs,
			query: []queryParameter{pageQuery[1], pageQuery[2]}, answer: usedIDsJSON{}},
		{method: "POST", path: path, id: "rememberRequestIDs", tag: "migration", summary: "Remember request ids that another cluster has listed; nothing is counted.", handler: s.rememberRequestIDs,
			body: rememberJSON{}, answer: rememberedJSON{}, refusals: []int{http.StatusForbidden, http.StatusConflict}},
	}
}

func (s *Server) listRequestIDs(w http.ResponseWriter, r *http.Request) {
	req, err := listRequest(r, store.Tenants, quipu.KindNone)
	if err != nil {
		fail(w, r, err)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), s.cfg.Deadline)
	defer cancel()
	page, err := s.cfg.RequestIDs.UsedIDs(ctx, req.After, req.Limit)
	if err != nil {
		fail(w, r, err)
		return
	}
	answer := usedIDsJSON{
		IDs: make([]usedIDJSON, len(page.IDs)), Cursor: base64.RawURLEncoding.EncodeToString([]byte(page.Next)),
		WindowMs: page.WindowMs, SkewAllowanceMs: page.SkewMs,
	}
	for i := range page.IDs {
		u := &page.IDs[i]
		answer.IDs[i] = usedIDJSON{u.Tenant, u.Name, u.ID.String(), u.ID.Ordinal, base64.RawURLEncoding.EncodeToString(u.Append(nil))}
	}
	writeJSON(w, r, http.StatusOK, answer)
}

// used turns a row of the body into a request id.
func (j *usedIDJSON) used() (u store.UsedID, err error) {
	u.Tenant, u.Name = j.Tenant, j.Name
	if err = quipu.ValidateTenant(u.Tenant); err == nil && u.Name != "" {
		err = quipu.ValidateName(u.Name)
	}
	if err == nil && quipu.Reserved(u.Tenant) {
		err = &quipu.Error{Code: quipu.CodeReserved, Field: "tenant"}
	}
	if err == nil {
		u.ID, err = quipu.ParseRequestID(j.Key)
	}
	if err != nil {
		return u, err
	}
	u.ID.Ordinal = j.Ordinal
	kept, err := base64.RawURLEncoding.DecodeString(j.Kept)
	if err == nil {
		u.Use, err = store.ParseUse(kept)
	}
	if err != nil {
		return u, quipu.Invalid("kept", "is nothing that this program has listed, nor an older one")
	}
	return u, nil
}

func (s *Server) rememberRequestIDs(w http.ResponseWriter, r *http.Request) {
	var body rememberJSON
	err := s.decode(w, r, &body)
	switch n := len(body.IDs); {
	case err != nil:
	case n == 0:
		err = quipu.Invalid("ids", "is empty")
	case n > limit.ListPage:
		err = &quipu.Error{Code: quipu.CodeTooLarge, Field: "ids", Message: fmt.Sprintf("ids are %d: at most %d go at once", n, limit.ListPage)}
	}
	ids := make([]store.UsedID, len(body.IDs))
	for i := 0; i < len(ids) && err == nil; i++ {
		ids[i], err = body.IDs[i].used()
		if e := (*quipu.Error)(nil); errors.As(err, &e) {
			err = &quipu.Error{Code: e.Code, Field: fmt.Sprintf("ids/%d/%s", i, e.Field), Message: fmt.Sprintf("request id %d: %s", i, e.Error())}
		}
	}
	if err == nil && !s.remembering.TryLock() {
		err = &quipu.Error{Code: quipu.CodeBusy, Message: "request ids are brought by one call at a time"}
	}
	if err != nil {
		fail(w, r, err)
		return
	}
	defer s.remembering.Unlock()
	ctx, cancel := context.WithTimeout(r.Context(), s.cfg.Deadline)
	defer cancel()
	fresh, err := s.cfg.RequestIDs.Remember(ctx, ids)
	if err != nil {
		fail(w, r, err)
		return
	}
	writeJSON(w, r, http.StatusOK, rememberedJSON{fresh})
}
