package httpapi

import (
	"errors"
	"net/http"
	"strconv"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// The plain items API answers exactly these bytes.
const (
	itemsStored  = `{"message":"Success"}`
	itemsRefused = `{"message":"both values are required"}`
)

// errValueMissing: an item has no id or no tenant.
var errValueMissing = errors.New("a value is missing")

func writeExact(w http.ResponseWriter, status int, body string) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	w.Write([]byte(body))
}

// postItems adds items to the set quipu.ItemSet of their tenants, all or none.
func (s *Server) postItems(w http.ResponseWriter, r *http.Request) {
	id, err := unconditionalID(r)
	if err != nil {
		fail(w, r, err)
		return
	}
	body, release, err := s.readBody(w, r)
	defer release()
	if err != nil {
		fail(w, r, err)
		return
	}
	var ops []quipu.Op
	err = eachRow(body, "items", itemJSON{}, func(_ int, row *itemJSON) error {
		if row.ID == "" || row.Tenant == "" {
			return errValueMissing
		}
		op := quipu.Op{Kind: quipu.KindAddItem, Tenant: row.Tenant, Name: quipu.ItemSet, Item: row.ID}
		if !id.IsZero() {
			op.Options = &quipu.Options{ID: id}
		}
		if quipu.Reserved(op.Tenant) {
			return &quipu.Error{Code: quipu.CodeReserved, Field: "tenant"}
		}
		ops = append(ops, op)
		return op.Validate()
	})
	if errors.Is(err, errValueMissing) {
		writeExact(w, http.StatusBadRequest, itemsRefused)
		return
	}
	if err != nil {
		fail(w, r, err)
		return
	}
	if len(ops) > 0 {
		quipu.NumberIDs(ops)
		results := s.commit(r, ops, []store.Group{{Count: len(ops), AllOrNothing: true}})
		if at := firstFailure(results); at >= 0 {
			writeProblem(w, r, resultProblem(&results[at]))
			return
		}
		s.remembered(w, id, results[0].Replayed)
	}
	writeExact(w, http.StatusOK, itemsStored)
}

func (s *Server) itemsCount(w http.ResponseWriter, r *http.Request) {
	op := quipu.Op{Kind: quipu.KindCount, Tenant: r.PathValue("tenant"), Name: quipu.ItemSet}
	if err := op.Validate(); err != nil {
		fail(w, r, err)
		return
	}
	if res, _, ok := s.read(w, r, op); ok {
		writeExact(w, http.StatusOK, `{"count":`+strconv.FormatInt(res.Value, 10)+`}`)
	}
}
