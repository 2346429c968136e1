package httpapi

import (
	"slices"

	"github.com/quipudb/quipu/internal/metering/otlp"
	"github.com/quipudb/quipu/internal/metering/quota"
	"github.com/quipudb/quipu/internal/metering/usage"
)

// meteringAPI joins the routes of usage, quotas and application metrics, and holds the state that outlives a request.
type meteringAPI struct {
	cfg      *Config
	executor *executor
	otlp     *otlp.Receiver
	archiver *quota.Archiver
	rejected *rejectedEvents
}

func newMeteringAPI(cfg *Config, e *executor) *meteringAPI {
	receiver := otlp.NewReceiver(otlp.Config{
		Backend: e.backend, Metering: cfg.Metering, Limits: cfg.Limits, Deadline: cfg.Deadline, Logger: cfg.Logger,
	})
	return &meteringAPI{
		cfg:      cfg,
		executor: e,
		otlp:     receiver,
		archiver: quota.NewArchiver(cfg.Backend, &cfg.Metering),
		rejected: newRejectedEvents(&cfg.Metering, cfg.Logger),
	}
}

func (a *meteringAPI) routes() []route {
	cfg, e := a.cfg, a.executor
	recorder := usage.NewRecorder(e.backend, &cfg.Metering)
	sharer := usage.NewSharer(recorder, cfg.Backend)
	quotas := quota.NewService(e.backend, &cfg.Metering, recorder)
	quotas.OnIdle = a.archiver.Start
	reports := usageAPI{executor: e, metering: &cfg.Metering, events: sharer, rejected: a.rejected}
	return slices.Concat(
		reports.routes(),
		quotaAPI{executor: e, quotas: quotas, rejected: a.rejected}.routes(),
		scrapeAPI{executor: e, markers: cfg.Backend}.routes(),
		otlpAPI{receiver: a.otlp, limits: cfg.Limits, gate: e.gate}.routes(),
		serviceAPI{executor: e, newReporter: reports.newReporter}.routes(),
	)
}

// close stops the background work.
func (a *meteringAPI) close() { a.archiver.Close() }

// OTLPStats returns the numbers of data points received.
func (s *Server) OTLPStats() otlp.Stats { return s.metering.otlp.Stats() }

// RejectedEvents returns the number of rejected events by reason. It includes the reasons that have not occurred, so
// that Prometheus sees the first rejection as an increase.
func (s *Server) RejectedEvents() map[string]uint64 {
	counts := make(map[string]uint64)
	for reason, count := range s.metering.rejected.counts {
		counts[reason] = count.Load()
	}
	return counts
}
