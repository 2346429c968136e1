package httpapi

import (
	"errors"
	"fmt"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
)

// The bodies and answers. What is decoded and encoded, and what
// /openapi.json says, are these very types. A pointer tells a member that is
// missing from one that is zero. Types that are embedded have exported names:
// huma leaves the members of others out of the document.

// ExpiryJSON are a writing call's options about expiry.
type ExpiryJSON struct {
	TTLMs  *int64 `json:"ttlMs,omitempty" minimum:"1" doc:"Time to live in milliseconds."`
	Expiry string `json:"expiry,omitempty" enum:"set,keep,ifNone,remove" doc:"What becomes of the expiry: set if ttlMs is given, else keep."`
}

// BoundsJSON are an add's options about bounds.
type BoundsJSON struct {
	Lower    *int64 `json:"lower,omitempty" doc:"The value does not go below."`
	Upper    *int64 `json:"upper,omitempty" doc:"The value does not go above."`
	Overflow string `json:"overflow,omitempty" enum:"reject,saturate" doc:"At a bound: refuse the add (the default), or end at the bound."`
}

type addJSON struct {
	Delta *int64 `json:"delta,omitempty" doc:"What to add, 1 if missing."`
	BoundsJSON
	ExpiryJSON
}

type putJSON struct {
	Value *int64 `json:"value" nullable:"false" doc:"The new value."`
	ExpiryJSON
}

type resetJSON struct{ ExpiryJSON }

type addItemsJSON struct {
	Items itemIDs `json:"items" nullable:"false" minItems:"1" maxItems:"10000" doc:"Item ids; all or none are added."`
}

// itemIDs are at most limit.BatchOps ids: what is beyond is not even decoded.
type itemIDs []string

// UnmarshalJSONFrom implements json.UnmarshalerFrom.
func (ids *itemIDs) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	if d.PeekKind() != '[' {
		return errors.New("it is an array")
	}
	d.ReadToken()
	for d.PeekKind() != ']' {
		if len(*ids) == limit.BatchOps {
			return &quipu.Error{Code: quipu.CodeTooLarge, Field: "items", Message: fmt.Sprintf("items are more than %d", limit.BatchOps)}
		}
		id := ""
		if err := json.UnmarshalDecode(d, &id); err != nil {
			return err
		}
		*ids = append(*ids, id)
	}
	_, err := d.ReadToken()
	return err
}

// opJSON is one operation of a batch.
type opJSON struct {
	Op         string  `json:"op" enum:"add,set,reset,delete,get,expire,addItem,removeItem"`
	Tenant     string  `json:"tenant,omitempty" doc:"The tenant, default if missing."`
	Name       string  `json:"name" minLength:"1" doc:"The counter or set: 1 to 512 bytes."`
	Delta      *int64  `json:"delta,omitempty" doc:"For add: what to add, 1 if missing."`
	Value      *int64  `json:"value,omitempty" doc:"For set: the new value."`
	Item       string  `json:"item,omitempty" doc:"For addItem and removeItem."`
	Key        *string `json:"key,omitempty" doc:"Request id of this operation, in place of the Idempotency-Key of the call."`
	IfRevision *uint64 `json:"ifRevision,omitempty" doc:"Refuse unless the name is at this revision; 0 means absent."`
	BoundsJSON
	ExpiryJSON
}

// resultJSON is what came of one operation of a batch.
type resultJSON struct {
	Outcome  string   `json:"outcome" enum:"applied,not_applied,unknown"`
	Value    int64    `json:"value" doc:"The value, or the number of items, after the operation."`
	Applied  int64    `json:"applied" doc:"What an add really added."`
	Revision uint64   `json:"revision"`
	Replayed bool     `json:"replayed"`
	Old      *int64   `json:"old,omitempty" doc:"The value before."`
	Changed  *bool    `json:"changed,omitempty"`
	Exists   *bool    `json:"exists,omitempty" doc:"For get: whether there is such a counter."`
	TTLMs    *int64   `json:"ttlMs,omitempty"`
	Unique   *bool    `json:"unique,omitempty" doc:"false: another add may be told the same value; see the tenant's mode."`
	Error    *problem `json:"error,omitempty"`
}

// answerJSON is the answer of one writing call.
type answerJSON struct {
	Value    int64  `json:"value" doc:"The value after the call."`
	Old      *int64 `json:"old,omitempty" doc:"The value before."`
	Applied  int64  `json:"applied" doc:"What an add really added."`
	Revision uint64 `json:"revision" doc:"The number of the operation that last changed the name."`
	Replayed bool   `json:"replayed" doc:"The request id was applied before; this is its first answer."`
	Changed  *bool  `json:"changed,omitempty"`
	TTLMs    *int64 `json:"ttlMs,omitempty" doc:"What remains until the expiry, in milliseconds."`
	Unique   *bool  `json:"unique,omitempty" doc:"false: another add may be told the same value; see the tenant's mode."`
}

// StaleJSON is part of answers that may be stale.
type StaleJSON struct {
	AgeMs *int64 `json:"ageMs,omitempty" doc:"Of a stale answer: what was acknowledged so many milliseconds ago, or longer, is in it."`
}

type CounterJSON struct {
	Name     string `json:"name"`
	Value    int64  `json:"value"`
	Revision uint64 `json:"revision"`
	TTLMs    *int64 `json:"ttlMs,omitempty"`
}

// oneCounterJSON is the answer of GET …/counters/{name}.
type oneCounterJSON struct {
	CounterJSON
	StaleJSON
}

type setJSON struct {
	Name     string `json:"name"`
	Count    int64  `json:"count"`
	Revision uint64 `json:"revision"`
	TTLMs    *int64 `json:"ttlMs,omitempty"`
}

// The lists. Cursor is empty on the last page.
type (
	countersJSON struct {
		Counters []CounterJSON `json:"counters" nullable:"false"`
		Cursor   string        `json:"cursor"`
		StaleJSON
	}
	setsJSON struct {
		Sets   []setJSON `json:"sets" nullable:"false"`
		Cursor string    `json:"cursor"`
		StaleJSON
	}
	itemsJSON struct {
		Items  []string `json:"items" nullable:"false"`
		Cursor string   `json:"cursor"`
		StaleJSON
	}
	tenantsJSON struct {
		Tenants []string `json:"tenants" nullable:"false"`
		Cursor  string   `json:"cursor"`
		StaleJSON
	}
)

type addedJSON struct {
	Added    int   `json:"added" doc:"How many of the items were new."`
	Count    int64 `json:"count" doc:"How many the set holds now."`
	Replayed bool  `json:"replayed"`
}

type countJSON struct {
	Count int64 `json:"count"`
	StaleJSON
}

type memberJSON struct {
	Member bool `json:"member"`
	StaleJSON
}

// itemJSON is a row of POST /items.
type itemJSON struct {
	ID     string `json:"id" minLength:"1"`
	Tenant string `json:"tenant" minLength:"1"`
}

type messageJSON struct {
	Message string `json:"message"`
}

type healthJSON struct {
	Status string `json:"status" enum:"ok"`
}

// NodeStatus is the answer of GET /v1/status.
type NodeStatus struct {
	Node    string `json:"node"`
	Version string `json:"version" doc:"The program that it runs."`
	About
	Ready      bool     `json:"ready"`
	Reason     string   `json:"reason,omitempty" doc:"Why it is not ready, or what it can't tell."`
	HTTP       string   `json:"http" doc:"The address bound."`
	RESP       string   `json:"resp" doc:"The address bound."`
	Operations uint64   `json:"operations" doc:"Since the start, those on the node's own figures included."`
	Queued     int      `json:"queued" doc:"Operations that wait."`
	Figures    []Figure `json:"figures" nullable:"false" doc:"The node's own counters."`
}

// About tells of a node's store.
type About struct {
	Store       string `json:"store" doc:"raft for the embedded one, or the database's kind."`
	Cluster     string `json:"cluster" doc:"Its id, or the place in the database."`
	Incarnation string `json:"incarnation" doc:"Id of the node's last start."`
	DataDir     string `json:"dataDir,omitempty"`
	WriteMethod string `json:"writeMethod" doc:"How writes are made durable."`
	LogTime     string `json:"logTime,omitempty" doc:"The time by which expiries and request ids are judged."`
}

// Figure is one of the node's own counters.
type Figure struct {
	Name       string `json:"name"`
	Lifetime   int64  `json:"lifetime" doc:"Over all lives of the node, as committed."`
	SinceStart uint64 `json:"sinceStart" doc:"What this process counted."`
}

// problem is an error as RFC 9457 has it, with our members.
type problem struct {
	Type      string `json:"type" doc:"urn:quipu:problem: and the code; stable."`
	Title     string `json:"title"`
	Status    status `json:"status"`
	Detail    string `json:"detail,omitempty"`
	Field     string `json:"field,omitempty" doc:"The part of the request that is wrong."`
	Outcome   string `json:"outcome" enum:"not_applied,unknown" doc:"What became of the call: unknown means that it may have been applied."`
	Retryable bool   `json:"retryable" doc:"Whether the same call may succeed later; if the outcome is unknown, with the same request id only."`
	// Value and Revision tell how the name stands, where an operation was
	// refused for it.
	Value    *int64  `json:"value,omitempty"`
	Revision *uint64 `json:"revision,omitempty"`
	StaleJSON
}
