package otlp

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"go.opentelemetry.io/collector/pdata/pmetric"
	"go.opentelemetry.io/collector/pdata/pmetric/pmetricotlp"
	"google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
)

// Encoding is the media type of an OTLP/HTTP body. See https://opentelemetry.io/docs/specs/otlp/#otlphttp.
type Encoding string

// The encodings.
const (
	Protobuf Encoding = "application/x-protobuf"
	JSON     Encoding = "application/json"
)

// Request is a decoded ExportMetricsServiceRequest.
type Request struct {
	// Reserve, if not nil, is called if Receiver.Export needs more memory than ExportBytes. An error ends the export.
	Reserve func(bytes int) error

	metrics                        pmetric.Metrics
	reservedBuckets, filledBuckets int
}

const bucketBytes = 2 << 10

// reserveBuckets reserves the memory for a batch in which n buckets are filled in.
func (r *Request) reserveBuckets(n int) (err error) {
	if r.filledBuckets += n; r.filledBuckets > limit.OTLPFilledBuckets {
		text := fmt.Sprintf("histograms with differing bounds need more than %d buckets, so the rest was not counted; "+
			"send fewer points at a time", limit.OTLPFilledBuckets)
		return &quipu.Error{Code: quipu.CodeTooLarge, Field: "body", Message: text}
	}
	if r.Reserve != nil && n > r.reservedBuckets {
		err = r.Reserve((n - r.reservedBuckets) * bucketBytes)
		r.reservedBuckets = n
	}
	return err
}

// Points returns the number of data points.
func (r *Request) Points() int { return r.metrics.DataPointCount() }

// ExportBytes estimates the memory that Receiver.Export needs in addition to the request.
func (r *Request) ExportBytes() int {
	const batchBytes = 4 << 20
	const seriesBytes = 6 << 10 // with its rollups
	const indexBytes = 160      // to find the points of one stream in a list
	size := r.Points() * seriesBytes
	for _, rm := range r.metrics.ResourceMetrics().All() {
		for _, sm := range rm.ScopeMetrics().All() {
			for _, m := range sm.Metrics().All() {
				if m.Type() != pmetric.MetricTypeSum && m.Type() != pmetric.MetricTypeGauge {
					size += pointCount(m) * seriesBytes // the point has both a count and a sum
				}
				if m.Type() == pmetric.MetricTypeHistogram {
					for _, p := range m.Histogram().DataPoints().All() {
						size += p.BucketCounts().Len() * bucketBytes
					}
				}
			}
		}
	}
	return min(size, batchBytes) + r.Points()*indexBytes
}

// Decode decodes a request. It first calls reserve with an estimate of the memory for the result, which can be
// a hundred times the size of body. It returns the error of reserve, or a *quipu.Error with quipu.CodeInvalid.
func (e Encoding) Decode(body []byte, reserve func(bytes int) error) (*Request, error) {
	measure := measureProtobuf
	if e == JSON {
		measure = measureJSON
	}
	size, err := measure(body)
	if err == nil {
		if err := reserve(size); err != nil {
			return nil, err
		}
	}
	if e == JSON {
		body, err = jsonToProtobuf(body)
	}
	var req Request
	if err == nil {
		req.metrics, err = new(pmetric.ProtoUnmarshaler).UnmarshalMetrics(body)
	}
	if err != nil {
		return nil, quipu.Invalid("body", "is not an OTLP metrics request in %s: %.256v", e, err)
	}
	return &req, nil
}

// Response returns an ExportMetricsServiceResponse.
func (e Encoding) Response(report *Report) []byte {
	points, message := report.PartialSuccess()
	switch {
	case message == "" && e == JSON: // the field for partial success must be absent, but pdata always writes it
		return []byte("{}")
	case message == "":
		return nil
	case e == JSON: // pdata would omit a count of 0, which the OpenAPI document requires
		text, _ := json.Marshal(message) // a string cannot fail
		return fmt.Appendf(nil, `{"partialSuccess":{"rejectedDataPoints":"%d","errorMessage":%s}}`, points, text)
	}
	response := pmetricotlp.NewExportResponse()
	response.PartialSuccess().SetRejectedDataPoints(points)
	response.PartialSuccess().SetErrorMessage(message)
	body, _ := response.MarshalProto() // marshaling into memory cannot fail
	return body
}

// Status returns the body of an error response, a google.rpc.Status.
func (e Encoding) Status(message string) []byte {
	marshal := proto.Marshal
	if e == JSON {
		marshal = protojson.Marshal
	}
	body, _ := marshal(&status.Status{Message: strings.ToValidUTF8(message, "\uFFFD")}) // only invalid UTF-8 can fail
	return body
}

// maxDepth limits the nesting of a request, because attribute values are decoded and hashed recursively.
const maxDepth = 64

var errTooDeep = fmt.Errorf("values are nested more than %d levels deep", maxDepth)

// Upper bounds on the memory of decoded values, including the growth of the slices that hold them.
const (
	largeMessageBytes = 320 // a resource, scope, metric, point or exemplar
	smallMessageBytes = 96  // an attribute or a value
	flatFactor        = 24  // per encoded byte of a list of numbers or strings
)

// messageType identifies an entry of schema.
type messageType uint8

const (
	notMessage messageType = iota
	requestMessage
	resourceMetricsMessage
	resourceMessage
	scopeMetricsMessage
	scopeMessage
	metricMessage
	numbersMessage // Gauge and Sum
	numberPointMessage
	histogramMessage
	histogramPointMessage
	exponentialMessage
	exponentialPointMessage
	summaryMessage
	summaryPointMessage
	exemplarMessage
	keyValueMessage
	keyValueListMessage
	valueMessage
	arrayMessage
	flatMessage // has no messages, but may have lists with one or two bytes per element
)

// schema gives, by field number, the types of the messages that each message of the metrics protocol contains.
var schema = [...][]messageType{
	requestMessage:         {1: resourceMetricsMessage},
	resourceMetricsMessage: {1: resourceMessage, 2: scopeMetricsMessage, 1000: scopeMetricsMessage},
	resourceMessage:        {1: keyValueMessage, 3: flatMessage},
	scopeMetricsMessage:    {1: scopeMessage, 2: metricMessage},
	scopeMessage:           {3: keyValueMessage},
	metricMessage: {
		5: numbersMessage, 7: numbersMessage, 9: histogramMessage, 10: exponentialMessage,
		11: summaryMessage, 12: keyValueMessage,
	},
	numbersMessage:          {1: numberPointMessage},
	numberPointMessage:      {5: exemplarMessage, 7: keyValueMessage},
	histogramMessage:        {1: histogramPointMessage},
	histogramPointMessage:   {8: exemplarMessage, 9: keyValueMessage},
	exponentialMessage:      {1: exponentialPointMessage},
	exponentialPointMessage: {1: keyValueMessage, 8: flatMessage, 9: flatMessage, 11: exemplarMessage},
	summaryMessage:          {1: summaryPointMessage},
	summaryPointMessage:     {6: flatMessage, 7: keyValueMessage},
	exemplarMessage:         {7: keyValueMessage},
	keyValueMessage:         {2: valueMessage},
	keyValueListMessage:     {1: keyValueMessage},
	valueMessage:            {5: arrayMessage, 6: keyValueListMessage},
	arrayMessage:            {1: valueMessage},
}

// measureProtobuf checks the nesting, and estimates the decoded size.
func measureProtobuf(body []byte) (int, error) {
	size, err := measureMessage(body, requestMessage, 0)
	return size + 2*len(body), err
}

func measureMessage(b []byte, t messageType, depth int) (int, error) {
	size := largeMessageBytes
	switch {
	case depth > maxDepth:
		return 0, errTooDeep
	case t == flatMessage:
		return size + len(b)*flatFactor, nil
	case t >= keyValueMessage:
		size = smallMessageBytes
	}
	for len(b) > 0 {
		field, wireType, n := protowire.ConsumeTag(b)
		if n < 0 {
			return 0, protowire.ParseError(n)
		}
		b = b[n:]
		// OTLP has no groups, and skipping one is recursive too. The "{" that starts JSON decodes as a group.
		if wireType == protowire.StartGroupType {
			return 0, errors.New("invalid wire type; if the body is JSON, send it as application/json")
		}
		if n = protowire.ConsumeFieldValue(field, wireType, b); n < 0 {
			return 0, protowire.ParseError(n)
		}
		if fields := schema[t]; wireType == protowire.BytesType && int(field) < len(fields) && fields[field] != notMessage {
			content, _ := protowire.ConsumeBytes(b)
			inner, err := measureMessage(content, fields[field], depth+1)
			if err != nil {
				return 0, err
			}
			size += inner
		}
		b = b[n:]
	}
	return size, nil
}
