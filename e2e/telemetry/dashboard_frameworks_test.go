//go:build integration

package telemetry

import (
	"context"
	"net"
	"os"
	"strconv"
	"strings"
	"testing"

	"go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlpmetric/otlpmetrichttp"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/resource"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	grpcplugin "google.golang.org/grpc/stats/opentelemetry"
	"google.golang.org/grpc/status"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// TestDashboardFrameworks shows real gRPC, Starlette and Django services in Chromium.
func TestDashboardFrameworks(t *testing.T) {
	s, b := startWithTab(t, "#cluster", "")
	for service, conventions := range map[string]string{"cart": "", "old": "rpc/old", "dup": "rpc/dup"} {
		t.Setenv("OTEL_SEMCONV_STABILITY_OPT_IN", conventions)
		runGRPCService(t, b.origin, service, func(provider *sdkmetric.MeterProvider) grpc.ServerOption {
			return grpc.StatsHandler(otelgrpc.NewServerHandler(otelgrpc.WithMeterProvider(provider)))
		})
	}
	runGRPCService(t, b.origin, "plugin", func(provider *sdkmetric.MeterProvider) grpc.ServerOption {
		metrics := grpcplugin.MetricsOptions{MeterProvider: provider}
		return grpcplugin.ServerOption(grpcplugin.Options{MetricsOptions: metrics})
	})
	runPythonService(t, b.origin, "starlette", "opentelemetry-instrument uvicorn starlette_app:app")
	_, django, _ := strings.Cut(metricsGuideBlocks(t, "Django")[0], "\n") // without pip install
	runPythonService(t, b.origin, "django", django)

	b.click("nav [data-view=services]")
	b.click("#services .name button")
	b.wait(rowsWithoutStatus("#services")+`.map(row => row.slice(0, 4).join('|'))`, toJSON([]string{
		"cart (gRPC)|17|6|35.3%", "django|20|5|25%", "dup (gRPC)|17|6|35.3%", "old (gRPC)|17|6|35.3%",
		"plugin (gRPC)|17|6|35.3%", "starlette|20|3|15–25%",
	}))
	b.click("#warning-summary")
	b.wait(`all('#warnings p').map(p => p.textContent.split('.')[0])`,
		`["The outcome of 2 of the requests of starlette is unknown"]`)
	b.checkLayouts("frameworks")
	for _, service := range []string{"cart (gRPC)", "old (gRPC)", "plugin (gRPC)"} {
		followService(b, service)
		b.wait(`rows('#routes')[0][0]`, "grpc.health.v1.Health/Check")
		b.wait(`text('#routes span.bad')`,
			"DATA_LOSS: 1|DEADLINE_EXCEEDED: 1|INTERNAL: 1|UNAVAILABLE: 1|UNIMPLEMENTED: 1|UNKNOWN: 1")
	}
	followService(b, "starlette")
	b.wait(`text('#routes span.warning')`, "(no status): 2")
	if names := s.MustRun("list"); strings.Contains(names, "127.0.0.1") {
		t.Errorf("a series has an address:\n%.2000s", names)
	}
}

// codeServer answers each call with the status code that the call names.
type codeServer struct {
	healthpb.UnimplementedHealthServer
}

func (codeServer) Check(_ context.Context, req *healthpb.HealthCheckRequest) (*healthpb.HealthCheckResponse, error) {
	code, _ := strconv.Atoi(req.Service)
	return new(healthpb.HealthCheckResponse), status.Error(codes.Code(code), "as requested")
}

// runGRPCService answers one call with each of the 17 status codes, and exports the metrics.
func runGRPCService(t *testing.T, quipuURL, name string, instrument func(*sdkmetric.MeterProvider) grpc.ServerOption) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
	}
	exporter, err := otlpmetrichttp.New(t.Context(),
		otlpmetrichttp.WithEndpointURL(quipuURL+"/v1/metrics"), otlpmetrichttp.WithTimeout(e2e.WaitTimeout))
	check(err)
	provider := sdkmetric.NewMeterProvider(
		sdkmetric.WithResource(resource.NewSchemaless(attribute.String("service.name", name))),
		sdkmetric.WithReader(sdkmetric.NewPeriodicReader(exporter)))
	server := grpc.NewServer(instrument(provider))
	healthpb.RegisterHealthServer(server, codeServer{})
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	go server.Serve(listener)
	defer server.Stop()

	conn, err := grpc.NewClient(listener.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	check(err)
	defer conn.Close()
	for code := range codes.Unauthenticated + 1 {
		req := &healthpb.HealthCheckRequest{Service: strconv.Itoa(int(code))}
		if _, err := healthpb.NewHealthClient(conn).Check(t.Context(), req); status.Code(err) != code {
			t.Fatalf("got %v, want %v", err, code)
		}
	}
	server.GracefulStop() // waits until the calls are recorded
	check(provider.Shutdown(t.Context()))
}

// runPythonService runs a service of testdata/otel/frameworks until it has exported its requests.
func runPythonService(t *testing.T, quipuURL, name, commands string) {
	dir := repo.Path(t, "e2e/telemetry/testdata/otel/frameworks")
	lib := e2e.PinnedDir(t, "otel-frameworks", dir+"/requirements.txt") + "/lib"
	s := newGuideService(t, serviceSetup{name: name}, dir, quipuURL)
	s.env = []string{
		"PYTHONPATH=" + lib, "PATH=" + lib + "/bin:" + os.Getenv("PATH"), "GUNICORN_CMD_ARGS=--bind " + s.addr,
	}
	s.script += strings.Replace(commands, "opentelemetry-instrument", "exec opentelemetry-instrument", 1)
	s.start()
	s.waitUntilListening()
	s.sendRequests()
	s.waitForExport()
	s.terminate()
	s.waitForExit()
}
