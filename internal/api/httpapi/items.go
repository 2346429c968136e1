package httpapi

import (
	"context"
	"errors"
	"net/http"
	"strconv"

	"github.com/quipudb/quipu"
)

// Response bodies of POST /items. Clients depend on these exact bytes.
const (
	itemsSuccessBody      = `{"message":"Success"}`
	itemsMissingValueBody = `{"message":"both values are required"}`
)

var errValueMissing = errors.New("item has no ID or no tenant")

func writeRawJSON(w http.ResponseWriter, status int, body string) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	w.Write([]byte(body))
}

// parseItems decodes and validates the body of POST /items.
func (s *Server) parseItems(ctx context.Context, body []byte, id quipu.RequestID) ([]quipu.Op, error) {
	ticket := s.newDecodeTicket()
	defer ticket.release()
	var ops []quipu.Op
	err := decodeArray(body, "items", itemJSON{}, func(i int, item *itemJSON) error {
		if item.ID == "" || item.Tenant == "" {
			return errValueMissing
		}
		op := quipu.Op{Kind: quipu.KindAddItem, Tenant: item.Tenant, Name: quipu.DefaultItemSet, Item: item.ID}
		if !id.IsZero() {
			op.Options = &quipu.Options{ID: id}
		}
		if quipu.IsReserved(op.Tenant) {
			return &quipu.Error{Code: quipu.CodeReserved, Field: "tenant"}
		}
		ops = append(ops, op)
		if err := op.Validate(); err != nil {
			return err
		}
		return ticket.pace(ctx, i, &op)
	})
	return ops, err
}

// handlePostItems atomically adds each item to the set quipu.DefaultItemSet in the item's tenant.
func (s *Server) handlePostItems(w http.ResponseWriter, r *http.Request) {
	id, err := parseBatchHeaders(r)
	if err != nil {
		writeError(w, r, err)
		return
	}
	body, err := readBody(w, r)
	if err != nil {
		writeError(w, r, err)
		return
	}
	ops, err := s.parseItems(r.Context(), body, id)
	if errors.Is(err, errValueMissing) {
		writeRawJSON(w, http.StatusBadRequest, itemsMissingValueBody)
		return
	}
	if err != nil {
		writeError(w, r, err)
		return
	}
	if len(ops) > 0 {
		quipu.AssignOrdinals(ops)
		results, ok := s.commitAtomic(w, r, ops)
		if !ok {
			return
		}
		s.setIdempotencyHeaders(w, id, results[0].Replayed)
	}
	writeRawJSON(w, http.StatusOK, itemsSuccessBody)
}

func (s *Server) handleCountTenantItems(w http.ResponseWriter, r *http.Request) {
	op := quipu.Op{Kind: quipu.KindCount, Tenant: r.PathValue("tenant"), Name: quipu.DefaultItemSet}
	if err := op.Validate(); err != nil {
		writeError(w, r, err)
		return
	}
	if res, _, ok := s.read(w, r, op); ok {
		writeRawJSON(w, http.StatusOK, `{"count":`+strconv.FormatInt(res.Value, 10)+`}`)
	}
}
