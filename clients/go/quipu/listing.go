package quipu

// Counter describes a counter in a listing.
type Counter struct {
	Name     string  `json:"name"`
	Value    Decimal `json:"value"`
	Revision uint64  `json:"revision"`
	TTLMs    int64   `json:"ttlMs,omitzero" doc:"Milliseconds until the name expires, if it does."`
}

// ItemSet describes an item set in a listing.
type ItemSet struct {
	Name     string `json:"name"`
	Count    int64  `json:"count"`
	Revision uint64 `json:"revision"`
	TTLMs    int64  `json:"ttlMs,omitzero" doc:"Milliseconds until the name expires, if it does."`
}

// Hash describes a hash in a listing. Count is its number of fields.
type Hash struct {
	Name     string `json:"name"`
	Count    int64  `json:"count"`
	Revision uint64 `json:"revision"`
	TTLMs    int64  `json:"ttlMs,omitzero" doc:"Milliseconds until the name expires, if it does."`
}

// Field is a field of a hash.
type Field struct {
	Name  string  `json:"name"`
	Value Decimal `json:"value"`
}
