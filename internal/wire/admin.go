package wire

import "time"

// Clock compares log time, which expires counters and request IDs, with the servers' wall clocks.
type Clock struct {
	LogTime  time.Time `json:"logTime" doc:"The cluster's clock, which expires counters, sets, hashes and request IDs."`
	WallTime time.Time `json:"wallTime" doc:"The median of the voters' wall clocks."`
	Warning  string    `json:"warning,omitempty" doc:"A problem that needs an operator, and its remedy."`
}

// UsedID is the request ID of an applied operation, in the form used to migrate it between clusters.
type UsedID struct {
	Tenant  string `json:"tenant"`
	Name    string `json:"name" doc:"Counter, set or hash. Empty for an operation on the entire tenant."`
	Key     string `json:"key" doc:"Request ID as sent by the client."`
	Ordinal uint32 `json:"ordinal" doc:"Zero-based index among the operations with this name and key."`
	Receipt string `json:"receipt" doc:"Opaque record of the operation and its result."`
}

// UsedIDPage is a page of the request IDs that a cluster retains.
type UsedIDPage struct {
	IDs            []UsedID `json:"ids"`
	Cursor         string   `json:"cursor" doc:"Selects the next page. Empty on the last page."`
	RetentionMs    int64    `json:"retentionMs" doc:"Request ID retention in milliseconds."`
	MaxClockSkewMs int64    `json:"maxClockSkewMs" doc:"How far a request ID may be ahead of the cluster's clock, in milliseconds."`
}
