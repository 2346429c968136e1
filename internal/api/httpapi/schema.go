package httpapi

import (
	"fmt"
	"math"
	"slices"

	"github.com/danielgtaylor/huma/v2"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
)

// This file holds the constraints of /openapi.json that struct tags cannot express. They only describe
// the handlers' validation; TestSchemathesis in e2e checks that the two agree.

// object is a literal JSON Schema, for keywords that huma.Schema has no field for.
type object = map[string]any

// asName constrains s to a valid tenant, name or item. JSON Schema counts characters, so the limit in
// bytes is stricter for text that is not ASCII.
func asName(s *huma.Schema) *huma.Schema {
	s.MinLength, s.MaxLength, s.Pattern = new(1), new(quipu.MaxNameBytes), `^[^\x00-\x1f\x7f-\x9f]*$`
	return s
}

// allowHidden extends the constraints of asName to hidden names.
func allowHidden(s *huma.Schema) *huma.Schema {
	s.MaxLength, s.Pattern = new(quipu.MaxHiddenNameBytes), `^\x01?[^\x00-\x1f\x7f-\x9f]*$`
	return s
}

// asRequestID constrains s to a valid request ID.
func asRequestID(s *huma.Schema) *huma.Schema {
	s.MinLength, s.MaxLength, s.Pattern = new(1), new(quipu.MaxKeyBytes), `^[!-~]*$`
	return s
}

// base64Pattern matches the encoding of cursors and receipts: base64url without padding (RFC 4648).
const base64Pattern = `^([A-Za-z0-9_-]{4})*([A-Za-z0-9_-]{2,3})?$`

// constrainParameter adds the constraints of a path, query or header parameter to its schema.
func constrainParameter(p *huma.Param) {
	if p.In == "query" && constrainUsageParameter(p) {
		return
	}
	switch s := p.Schema; p.Name {
	case "tenant", "name", "item", "field", "node":
		asName(s)
	case limitParam.name:
		s.Minimum, s.Maximum, s.Default = new(1.0), new(float64(limit.ListPage)), defaultPageSize
	case cursorParam.name:
		s.Pattern = base64Pattern
	case maxIdleParam.name:
		s.Pattern = maxIdlePattern.String()
	case "Idempotency-Key":
		s.Pattern = fmt.Sprintf(`^([!-~]{1,%d}|"[!-~]{1,%[1]d}")$`, quipu.MaxKeyBytes)
		s.Not = &huma.Schema{Enum: []any{`""`}}
	case "If-Match":
		s.Pattern = `^(\*|[0-9]+|"[0-9]+")$`
	case "If-None-Match":
		s.Enum = []any{"*"}
	}
}

// when returns the rule that an object satisfies then if its field has one of the values.
func when(field string, values []string, then object) object {
	return object{"if": object{"required": []string{field}, "properties": object{field: object{"enum": values}}}, "then": then}
}

func requires(field string) object { return object{"required": []string{field}} }

func requiresAny(fields ...string) object {
	var alternatives []object
	for _, field := range fields {
		alternatives = append(alternatives, requires(field))
	}
	return object{"anyOf": alternatives}
}

func forbids(fields ...string) object {
	properties := make(object)
	for _, field := range fields {
		properties[field] = false
	}
	return object{"properties": properties}
}

func allowsOnly(field string, value any) object {
	return object{"properties": object{field: object{"const": value}}}
}

// expiryRules describes ExpiryJSON.expiry.
func expiryRules() []object {
	return []object{
		when("expiry", []string{"set", "ifNone"}, requiresAny("ttlMs", "expireAtMs")),
		when("expiry", []string{"keep", "remove"}, forbids("ttlMs", "expireAtMs")),
		{"if": requires("ttlMs"), "then": forbids("expireAtMs")},
	}
}

// opRules describes opJSON.toOp.
func opRules() []object {
	except := func(ops ...string) (others []string) {
		for op := range batchKinds {
			if !slices.Contains(ops, op) {
				others = append(others, op)
			}
		}
		slices.Sort(others)
		return others
	}
	fieldOps := []string{"getField", "addField", "setField", "removeField"}
	return append(expiryRules(),
		when("op", except("add", "addField"), forbids("delta")),
		when("op", except("add"), forbids("lower", "upper")),
		when("op", except("add"), allowsOnly("overflow", "reject")),
		when("op", except("add", "addField", "reset", "delete"), allowsOnly("integerOnly", false)),
		when("op", []string{"set", "setField"}, requires("value")),
		when("op", except("set", "setField"), forbids("value")),
		when("op", []string{"addItem", "removeItem"}, requires("item")),
		when("op", except("addItem", "removeItem"), forbids("item")),
		when("op", fieldOps, requires("field")),
		when("op", except(fieldOps...), forbids("field")),
		when("op", except("setField"), allowsOnly("ifNew", false)),
		object{"if": requires("ifRevision"), "then": allowsOnly("ifNew", false)},
		when("op", []string{"get", "getField"}, forbids("key")),
		when("op", []string{"expire"}, requiresAny("ttlMs", "expireAtMs", "expiry")),
		when("op", []string{"expire"}, object{"properties": object{"expiry": object{"not": object{"const": "keep"}}}}),
		when("op", except("add", "set", "reset", "expire"), forbids("ttlMs", "expireAtMs")),
		when("op", except("add", "set", "reset", "expire"), allowsOnly("expiry", "keep")),
	)
}

// TransformSchema implements huma.SchemaTransformer. The types that embed ExpiryJSON inherit it.
func (ExpiryJSON) TransformSchema(_ huma.Registry, s *huma.Schema) *huma.Schema {
	s.Extensions = object{"allOf": expiryRules()}
	return s
}

func (opJSON) TransformSchema(_ huma.Registry, s *huma.Schema) *huma.Schema {
	for _, field := range []string{"tenant", "name", "item", "field"} {
		asName(s.Properties[field])
	}
	allowHidden(s.Properties["name"])
	asRequestID(s.Properties["key"])
	s.Properties["ifRevision"].Extensions = object{"maximum": uint64(math.MaxUint64)} // Schema.Maximum would round it
	s.Extensions = object{"allOf": opRules()}
	return s
}

func (addItemsJSON) TransformSchema(_ huma.Registry, s *huma.Schema) *huma.Schema {
	asName(s.Properties["items"].Items)
	return s
}

func (itemJSON) TransformSchema(_ huma.Registry, s *huma.Schema) *huma.Schema {
	asName(s.Properties["id"])
	asName(s.Properties["tenant"])
	return s
}

func (usedIDJSON) TransformSchema(_ huma.Registry, s *huma.Schema) *huma.Schema {
	asName(s.Properties["tenant"])
	allowHidden(asName(s.Properties["name"])).MinLength = nil
	asRequestID(s.Properties["key"])
	s.Properties["ordinal"].Format, s.Properties["ordinal"].Maximum = "int64", new(float64(math.MaxUint32))
	s.Properties["receipt"].Pattern = base64Pattern
	return s
}

// requestBody returns the description of the route's JSON body.
func (r *route) requestBody(registry huma.Registry) *huma.RequestBody {
	schema := schemaOf(registry, r.request)
	required := true
	if schema.Type == huma.TypeArray {
		schema.MaxItems = new(limit.BatchOps)
		if r.id == "batch" {
			schema.MinItems = new(1)
		}
	} else {
		required = len(registry.SchemaFromRef(schema.Ref).Required) > 0
	}
	return &huma.RequestBody{
		Description: fmt.Sprintf("At most %d MiB. Unknown and duplicate fields are rejected.", limit.BodyBytes>>20),
		Required:    required, Content: content("application/json", schema),
	}
}
