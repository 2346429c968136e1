// Package stream exports the counts of a service to Quipu as cumulative OTLP streams, so that each increment counts
// once. Package persist and the command quipu run share it.
//
// It is exported only because that command is in another module. It is not for applications, and may change without
// notice.
package stream

import (
	"crypto/rand"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
)

const (
	// RefreshInterval is how often unchanged series must be exported too. Quipu forgets a stream that is silent for
	// hours, and takes a service that is silent for minutes for a dead one.
	RefreshInterval = time.Minute
	// MaxSeries bounds the memory of an exporter. By default, Quipu accepts no more streams from a whole tenant.
	MaxSeries = 1_000_000
	// maxNameBytes limits Source.Service and Source.Node, which are part of each series' name in Quipu.
	maxNameBytes = 128
)

// Kind is the type of a metric.
type Kind string

// The kinds of metrics that are exported.
const (
	Counter   Kind = "counter"
	Histogram Kind = "histogram"
	Summary   Kind = "summary" // only its count and sum
)

// Source says for whom a process counts. Files hold it as JSON.
type Source struct {
	Tenant, Service, Node string
	Instance              string // random; OTLP's service.instance.id
}

// NewSource returns a source with a new instance ID.
func NewSource(tenant, service, node string) Source {
	return Source{Tenant: tenant, Service: service, Node: node, Instance: rand.Text()}
}

// ValidateTenant checks that OTLP can select a tenant. field names the setting in the error.
func ValidateTenant(field, tenant string) error {
	if quipu.IsReserved(tenant) || tenant != strings.TrimSpace(tenant) {
		return quipu.Invalid(field,
			"has the tenant %q: it must not start with an underscore, or start or end with a space", tenant)
	}
	return nil
}

// ValidateName checks the name of a service or a node, which may be empty. field names the setting in the error.
func ValidateName(field, name string) error {
	switch {
	case name == "":
		return nil
	case len(name) > maxNameBytes:
		return quipu.Invalid(field, "has %d bytes: the limit is %d", len(name), maxNameBytes)
	}
	return quipu.ValidateText(field, name)
}

// Description is the part of a series that never changes. Files hold it as JSON.
type Description struct {
	Kind Kind
	// Name and Labels are those of Quipu's series, without job and instance. See names.go.
	Name   string
	Labels []quipu.Label `json:",omitempty"`
	// Bounds holds the upper bounds of a histogram's buckets, without +Inf.
	Bounds []float64 `json:",omitempty"`
	// Start is the start time of the series' OTLP stream, in Unix nanoseconds.
	Start int64
}

// Key identifies the series among those of its node.
func (d *Description) Key() string { return string(quipu.AppendLabels([]byte(d.Name), d.Labels)) }

// Values holds what a series has counted since its start. Files hold it as JSON.
type Values struct {
	// The value of a counter is Sum plus its only count.
	Sum float64 `json:",omitzero"`
	// Counts holds the number of observations in each bucket alone. The last bucket is +Inf.
	Counts []uint64
}

// Equal reports whether v and other are the same values.
func (v Values) Equal(other Values) bool {
	return v.Sum == other.Sum && slices.Equal(v.Counts, other.Counts)
}

// Point is the state of a series at one time.
type Point struct {
	*Description
	Values
}

// BootID identifies the current run of the kernel. A file that was not synced can be trusted only within one such run.
// The ID is empty except on Linux.
func BootID() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(id))
}
