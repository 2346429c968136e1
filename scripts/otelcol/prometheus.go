//go:build prometheus

package main

import (
	"github.com/open-telemetry/opentelemetry-collector-contrib/exporter/prometheusexporter"
	"github.com/open-telemetry/opentelemetry-collector-contrib/processor/deltatocumulativeprocessor"
	"go.opentelemetry.io/collector/otelcol"
)

// addPipeline adds the components of prometheus.yaml.
func addPipeline(f *otelcol.Factories) (err error) {
	if f.Processors, err = otelcol.MakeFactoryMap(deltatocumulativeprocessor.NewFactory()); err != nil {
		return err
	}
	f.Exporters, err = otelcol.MakeFactoryMap(prometheusexporter.NewFactory())
	return err
}
