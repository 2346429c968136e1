package quipu

// Counter describes a counter in a listing.
type Counter struct {
	Name       string  `json:"name"`
	Value      Decimal `json:"value"`
	Revision   uint64  `json:"revision"`
	TTLMs      int64   `json:"ttlMs,omitzero" doc:"Milliseconds until the name expires, if it does."`
	ExpireAtMs int64   `json:"expireAtMs,omitzero" doc:"Only for a hidden name: its expiry in milliseconds since the Unix epoch."`
}

// ItemSet describes an item set in a listing.
type ItemSet struct {
	Name       string `json:"name"`
	Count      int64  `json:"count"`
	Revision   uint64 `json:"revision"`
	TTLMs      int64  `json:"ttlMs,omitzero" doc:"Milliseconds until the name expires, if it does."`
	ExpireAtMs int64  `json:"expireAtMs,omitzero" doc:"Only for a hidden name: its expiry in milliseconds since the Unix epoch."`

	Items []string `json:"items,omitempty" doc:"With members=true: all items of a small set."`
}

// Hash describes a hash in a listing. Count is its number of fields.
type Hash struct {
	Name       string `json:"name"`
	Count      int64  `json:"count"`
	Revision   uint64 `json:"revision"`
	TTLMs      int64  `json:"ttlMs,omitzero" doc:"Milliseconds until the name expires, if it does."`
	ExpireAtMs int64  `json:"expireAtMs,omitzero" doc:"Only for a hidden name: its expiry in milliseconds since the Unix epoch."`

	Fields []Field `json:"fields,omitempty" doc:"With members=true: all fields of a small hash."`
}

// Field is a field of a hash.
type Field struct {
	Name  string  `json:"name"`
	Value Decimal `json:"value"`
}
