// Command otelcol is an OpenTelemetry Collector with only the components that the tests and benchmarks use. It is a
// separate module, so that the Collector is not a dependency of Quipu. scripts/otelcol.sh builds and runs it.
//
// The build tag prometheus selects the pipeline of the benchmark, and the tag recipes those of the metrics guide.
// Without a tag, the Collector has far fewer dependencies, which keeps the first run of the tests short.
package main

import (
	"context"
	"os"

	"go.opentelemetry.io/collector/component"
	"go.opentelemetry.io/collector/confmap"
	"go.opentelemetry.io/collector/confmap/provider/envprovider"
	"go.opentelemetry.io/collector/confmap/provider/fileprovider"
	"go.opentelemetry.io/collector/otelcol"
	"go.opentelemetry.io/collector/receiver/otlpreceiver"
	"go.opentelemetry.io/collector/service/telemetry"
	"go.uber.org/zap"
)

func main() {
	cmd := otelcol.NewCommand(otelcol.CollectorSettings{
		BuildInfo: component.NewDefaultBuildInfo(),
		Factories: factories,
		ConfigProviderSettings: otelcol.ConfigProviderSettings{ResolverSettings: confmap.ResolverSettings{
			ProviderFactories: []confmap.ProviderFactory{fileprovider.NewFactory(), envprovider.NewFactory()},
		}},
	})
	if cmd.Execute() != nil { // prints the error
		os.Exit(1)
	}
}

func factories() (f otelcol.Factories, err error) {
	// The Collector logs, but records no metrics or traces of its own.
	emptyConfig := func() component.Config { return &struct{}{} }
	f.Telemetry = telemetry.NewFactory(emptyConfig, telemetry.WithCreateLogger(newLogger))
	if f.Receivers, err = otelcol.MakeFactoryMap(otlpreceiver.NewFactory()); err != nil {
		return f, err
	}
	err = addPipeline(&f)
	return f, err
}

func newLogger(
	context.Context, telemetry.LoggerSettings, component.Config,
) (*zap.Logger, component.ShutdownFunc, error) {
	logger, err := zap.NewProduction()
	return logger, nil, err
}
