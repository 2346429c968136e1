package stream

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	collectorpb "go.opentelemetry.io/proto/slim/otlp/collector/metrics/v1"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/clients/go/transport"
)

// PointsPerRequest keeps even the largest histograms within Quipu's limit for a request.
const PointsPerRequest = 500

// Sender sends points to Quipu. It is safe for concurrent use.
type Sender struct {
	Transport *transport.Transport
	Reporter  Reporter
}

// Rejection describes the points of a request that Quipu has not counted.
type Rejection struct {
	Points  int
	Message string
}

// Err returns nil if no point was rejected.
func (r Rejection) Err() error {
	if r.Points == 0 {
		return nil
	}
	return errors.New(r.Message)
}

// Send sends up to PointsPerRequest points with the given time. It is always safe to repeat.
func (s *Sender) Send(ctx context.Context, source Source, points []Point, at time.Time) (Rejection, error) {
	response, err := s.post(ctx, source.Tenant, Encode(source, points, at))
	if err != nil {
		return Rejection{}, fmt.Errorf("export to tenant %q: %w", source.Tenant, err)
	}
	partial := response.GetPartialSuccess()
	return Rejection{int(partial.GetRejectedDataPoints()), partial.GetErrorMessage()}, nil
}

// unknownError is the failure of an export that Quipu may have counted. It has the message of the last attempt's
// failure, because the outcome does not concern the user.
type unknownError struct{ error }

func (e unknownError) Unwrap() error { return e.error }

// post makes one OTLP/HTTP request, with the client's retries. See https://opentelemetry.io/docs/specs/otlp/.
// Unless the error is an unknownError, Quipu has counted nothing.
func (s *Sender) post(
	ctx context.Context, tenant string, request *collectorpb.ExportMetricsServiceRequest,
) (*collectorpb.ExportMetricsServiceResponse, error) {
	body, err := proto.Marshal(request)
	if err != nil {
		return nil, err
	}
	r := transport.Request{
		Method: http.MethodPost, Path: "/v1/metrics", MediaType: "application/x-protobuf",
		Header: http.Header{"X-Scope-Orgid": {tenant}}, ParseError: parseError,
		OnFailure: ReportPersisting(ctx, s.Reporter, ExportFailure),
	}
	response := new(collectorpb.ExportMetricsServiceResponse)
	decode := transport.DecodeFunc(func(payload []byte) error { return proto.Unmarshal(payload, response) })
	err = s.Transport.Do(ctx, r, body, decode)
	var unknown *quipu.UnknownError
	if errors.As(err, &unknown) {
		return nil, unknownError{unknown.Cause}
	}
	return response, err
}

// notCounted has the statuses with which Quipu answers an OTLP request only if it has counted none of its points.
var notCounted = map[int]quipu.Code{
	http.StatusUnauthorized:       quipu.CodeUnauthenticated,
	http.StatusForbidden:          quipu.CodeForbidden,
	http.StatusTooManyRequests:    quipu.CodeBusy,
	http.StatusServiceUnavailable: quipu.CodeNotReady,
}

// parseError converts an error response in the format of OTLP.
func parseError(status int, payload []byte) error {
	message := statusMessage(payload)
	if message == "" {
		return nil
	}
	if code, ok := notCounted[status]; ok {
		return &quipu.Error{Code: code, Message: fmt.Sprintf("status %d: %s", status, message)}
	}
	// The transport retries a ForeignError according to its status.
	cause := &transport.ForeignError{Status: status, Text: message}
	return &quipu.Error{Code: quipu.CodeUnknown, Message: fmt.Sprintf("status %d", status), Cause: cause}
}

// statusMessage returns the message of a google.rpc.Status, or "" if data is something else.
func statusMessage(data []byte) string {
	const messageField = 2
	for len(data) > 0 {
		number, wireType, n := protowire.ConsumeField(data)
		if n < 0 {
			break
		}
		if number == messageField && wireType == protowire.BytesType {
			message, _ := protowire.ConsumeString(data[protowire.SizeTag(number):])
			return message
		}
		data = data[n:]
	}
	return ""
}

// IsRefusal reports whether a server has answered an export with an error that waiting does not resolve.
func IsRefusal(err error) bool {
	var foreign *transport.ForeignError
	return errors.As(err, &foreign) && !foreign.Retryable() ||
		errors.Is(err, quipu.ErrUnauthenticated) || errors.Is(err, quipu.ErrForbidden)
}
