//go:build recipes

package main

import (
	"github.com/open-telemetry/opentelemetry-collector-contrib/processor/transformprocessor"
	"github.com/open-telemetry/opentelemetry-collector-contrib/receiver/prometheusreceiver"
	"github.com/open-telemetry/opentelemetry-collector-contrib/receiver/statsdreceiver"
	"go.opentelemetry.io/collector/exporter/otlphttpexporter"
	"go.opentelemetry.io/collector/otelcol"
)

// addPipeline adds the components of the recipes in docs/use/metrics.md.
func addPipeline(f *otelcol.Factories) (err error) {
	f.Receivers, err = otelcol.MakeFactoryMap(prometheusreceiver.NewFactory(), statsdreceiver.NewFactory())
	if err != nil {
		return err
	}
	if f.Processors, err = otelcol.MakeFactoryMap(transformprocessor.NewFactory()); err != nil {
		return err
	}
	f.Exporters, err = otelcol.MakeFactoryMap(otlphttpexporter.NewFactory())
	return err
}
