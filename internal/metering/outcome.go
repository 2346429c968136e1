package metering

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// This file says what the labels of a request metric's series mean.

// Outcome says whether a request has failed on the server.
type Outcome string

// The outcomes. Some instrumentations leave it unknown whether a request has failed.
const (
	Succeeded      Outcome = "success"
	Failed         Outcome = "error"
	UnknownOutcome Outcome = "unknown"
)

// Protocol describes the statuses and routes of a kind of server.
type Protocol struct {
	Name string
	// parseStatus returns the usual form of a status, or "" if it is not valid. Stored names depend on that difference.
	parseStatus   func(text string) string
	isOK, isError func(status string) bool
	formatRoute   func(method, route string) string
}

// The protocols.
var (
	HTTP = &Protocol{
		Name:        "http",
		parseStatus: parseHTTPStatus,
		isOK:        func(status string) bool { return status < "4" },
		isError:     func(status string) bool { return status[0] == '5' },
		formatRoute: func(method, route string) string { return join(method, " ", cmp.Or(route, "(no route)")) },
	}
	GRPC = &Protocol{
		Name:        "grpc",
		parseStatus: parseGRPCStatus,
		isOK:        func(status string) bool { return status == "OK" },
		isError:     func(status string) bool { return slices.Contains(grpcErrors, status) },
		formatRoute: func(method, service string) string { return join(service, "/", cmp.Or(method, "(no method)")) },
	}
)

func join(optional, separator, last string) string {
	if optional == "" {
		return last
	}
	return optional + separator + last
}

// parseHTTPStatus accepts a code, or a class of codes such as 5xx.
func parseHTTPStatus(text string) string {
	digits := text
	if class, ok := strings.CutSuffix(text, "xx"); ok {
		digits = class + "00"
	}
	if code, err := strconv.Atoi(digits); err != nil || len(digits) != 3 || code < 100 {
		return ""
	}
	return text
}

// grpcCodes has the names of the codes in https://grpc.io/docs/guides/status-codes/, by number.
var grpcCodes = []string{
	"OK", "CANCELLED", "UNKNOWN", "INVALID_ARGUMENT", "DEADLINE_EXCEEDED", "NOT_FOUND", //nolint:misspell // gRPC's name
	"ALREADY_EXISTS", "PERMISSION_DENIED", "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION", "ABORTED",
	"OUT_OF_RANGE", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS", "UNAUTHENTICATED",
}

// grpcErrors has the codes that OpenTelemetry's conventions attribute to the server, like HTTP's 5xx.
var grpcErrors = []string{"UNKNOWN", "DEADLINE_EXCEEDED", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS"}

// grpcNames has grpcCodes by their names without underscores.
var grpcNames = func() map[string]string {
	names := map[string]string{"CANCELED": grpcCodes[1]}
	for _, name := range grpcCodes {
		names[strings.ReplaceAll(name, "_", "")] = name
	}
	return names
}()

// parseGRPCStatus accepts the number or the name of a code. Libraries spell a name as NOT_FOUND, NotFound or not_found.
func parseGRPCStatus(text string) string {
	if name, ok := grpcNames[strings.ToUpper(strings.ReplaceAll(text, "_", ""))]; ok {
		return name
	}
	if code, err := strconv.ParseUint(text, 10, 8); err == nil && len(text) <= 2 && int(code) < len(grpcCodes) {
		return grpcCodes[code]
	}
	return ""
}

// OverflowRoute stands for the routes that a series limit has removed.
const OverflowRoute = "(over the series limit)"

// Requests describes the requests of one series.
type Requests struct {
	Job, Node string
	// Route includes the method, as in "GET /cart" or "shop.Cart/Add". It is never empty.
	Route string
	// Status is a valid status code, or else the type of the error, or empty.
	Status  string
	Outcome Outcome

	HasRoute, IsOverflow bool
}

// Describe returns the meaning of a series' labels.
func (c *Convention) Describe(labels []quipu.Label) Requests {
	route := firstValue(labels, c.routeLabels...)
	r := Requests{
		Job: firstValue(labels, JobLabel), Node: firstValue(labels, "instance", "host_name"), Route: OverflowRoute,
		HasRoute: route != "", IsOverflow: firstValue(labels, OverflowLabel) != "",
	}
	if !r.IsOverflow {
		r.Route = c.Protocol.formatRoute(firstValue(labels, c.methodLabels...), route)
	}
	r.Status, r.Outcome = c.outcomeOf(labels)
	return r
}

func (c *Convention) outcomeOf(labels []quipu.Label) (status string, _ Outcome) {
	for _, name := range c.statusLabels {
		status = cmp.Or(status, c.Protocol.parseStatus(firstValue(labels, name)))
	}
	errorType := firstValue(labels, c.errorLabel)
	switch {
	case status == "" && isError(errorType):
		return errorType, Failed
	case status == "":
		return "", UnknownOutcome
	case c.Protocol.isError(status):
		return status, Failed
	case c.Protocol.isOK(status) && isError(errorType):
		// After the status was sent, either the server failed or the client hung up.
		return status + " with an error", UnknownOutcome
	}
	return status, Succeeded
}

// ReportsErrors reports whether a series can show an error without a status.
func (c *Convention) ReportsErrors() bool { return c.errorLabel != "" }

// firstValue returns the value of the first of the named labels that has one.
func firstValue(labels []quipu.Label, names ...string) string {
	for _, name := range names {
		for _, l := range labels {
			if l.Name == name && l.Value != "" {
				return l.Value
			}
		}
	}
	return ""
}
