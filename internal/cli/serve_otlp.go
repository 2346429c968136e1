package cli

import (
	"time"

	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
)

// otlpFlags configure POST /v1/metrics.
type otlpFlags struct {
	Attributes []string      `name:"otlp-resource-attributes" help:"${otlp_attributes}" env:"QUIPU_OTLP_RESOURCE_ATTRIBUTES" placeholder:"KEY"`
	MaxSeries  tenantLimits  `name:"otlp-max-series" help:"${otlp_series}" env:"QUIPU_OTLP_MAX_SERIES" placeholder:"LIMITS"`
	MaxStreams tenantLimits  `name:"otlp-max-streams" help:"${otlp_streams}" env:"QUIPU_OTLP_MAX_STREAMS" placeholder:"LIMITS"`
	Retention  time.Duration `name:"otlp-retention" help:"How long idle streams are remembered." env:"QUIPU_OTLP_RETENTION" default:"2h"`
}

func (f *otlpFlags) config() metering.OTLPConfig {
	return metering.OTLPConfig{
		ResourceAttributes: f.Attributes, Retention: f.Retention,
		MaxSeries: limit.PerTenant(f.MaxSeries), MaxStreams: limit.PerTenant(f.MaxStreams),
	}
}
