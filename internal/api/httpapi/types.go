package httpapi

import (
	"encoding/json/jsontext"

	"github.com/danielgtaylor/huma/v2"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/wire"
)

// This file defines the bodies of the routes in nameAPI. The same types are used for encoding,
// decoding and the schemas in /openapi.json. Embedded types must be exported, because huma ignores
// the fields of unexported embedded types.

// constrainNames adds the constraints of these bodies to registry.
func constrainNames(registry huma.Registry) {
	for _, body := range []any{addJSON{}, putJSON{}, resetJSON{}} {
		definition(registry, body).Extensions = object{"allOf": expiryRules()}
	}
	asName(definition(registry, addItemsJSON{}).Properties["items"].Items)
}

type addJSON struct {
	Delta       *wire.Number `json:"delta,omitempty" doc:"Amount to add (default 1)."`
	IntegerOnly bool         `json:"integerOnly,omitempty" doc:"Reject the add if the counter has a fraction."`
	wire.Bounds
	wire.Expiry
}

func (j *addJSON) apply(op *store.Op) error {
	op.IntegerOnly = j.IntegerOnly
	if err := wire.SetValue(op, j.Delta); err != nil {
		return err
	}
	if err := j.Bounds.Apply(op.Options); err != nil {
		return err
	}
	return j.Expiry.Apply(op.Options)
}

type putJSON struct {
	Value *wire.Number `json:"value" doc:"The new value."`
	wire.Expiry
}

func (j *putJSON) apply(op *store.Op) error {
	if err := wire.SetValue(op, j.Value); err != nil {
		return err
	}
	return j.Apply(op.Options)
}

type resetJSON struct{ wire.Expiry }

func (j *resetJSON) apply(op *store.Op) error { return j.Apply(op.Options) }

type addFieldJSON struct {
	Delta       *wire.Number `json:"delta,omitempty" doc:"Amount to add (default 1)."`
	IntegerOnly bool         `json:"integerOnly,omitempty" doc:"Reject the add if the field has a fraction."`
}

func (j *addFieldJSON) apply(op *store.Op) error {
	op.IntegerOnly = j.IntegerOnly
	return wire.SetValue(op, j.Delta)
}

type putFieldJSON struct {
	Value *wire.Number `json:"value" doc:"The new value."`
}

func (j *putFieldJSON) apply(op *store.Op) error { return wire.SetValue(op, j.Value) }

// noBody is the apply function of a write whose body must be empty or {}.
func noBody(*struct{}, *store.Op) error { return nil }

type addItemsJSON struct {
	Items itemIDs `json:"items" minItems:"1" maxItems:"10000" doc:"Items to add atomically."`
}

func (addItemsJSON) envelope() envelope {
	return envelope{
		remedy:        `send items in a list, as in {"items":["a"]}`,
		elementFields: []string{"item", "id"},
	}
}

// itemIDs is a list of items. Decoding fails as soon as it exceeds limit.BatchOps elements.
type itemIDs []wire.ID

// UnmarshalJSONFrom implements json.UnmarshalerFrom.
func (ids *itemIDs) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	return decodeList(d, (*[]wire.ID)(ids), "items", limit.BatchOps)
}

// writeResponseJSON is the response to a single write.
type writeResponseJSON struct {
	Value    quipu.Decimal  `json:"value" doc:"The value, or the number of items, after the operation."`
	Old      *quipu.Decimal `json:"old,omitzero" doc:"The previous value."`
	Applied  quipu.Decimal  `json:"applied" doc:"For an add: the amount actually added."`
	Revision uint64         `json:"revision" doc:"Number of the last operation that changed the counter, set or hash."`
	Replayed bool           `json:"replayed" doc:"True if the request ID had already been applied and this is the original result."`
	Changed  *bool          `json:"changed,omitempty" doc:"Whether it had an effect; for a field, whether it was added or removed."`
	TTLMs    int64          `json:"ttlMs,omitzero" doc:"Remaining time to live in milliseconds."`
}

// counterResponseJSON is the response of GET /v1/tenants/{tenant}/counters/{name}.
type counterResponseJSON struct {
	quipu.Counter
	wire.Stale
}

type fieldResponseJSON struct {
	quipu.Field
	wire.Stale
}

type addItemsResponseJSON struct {
	Added    int   `json:"added" doc:"Number of items that were not already in the set."`
	Count    int64 `json:"count" doc:"Number of items in the set after the request."`
	Replayed bool  `json:"replayed"`
}

type countJSON struct {
	Count int64 `json:"count"`
	wire.Stale
}

type memberJSON struct {
	Member bool `json:"member"`
	wire.Stale
}
