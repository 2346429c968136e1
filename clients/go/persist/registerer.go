package persist

import (
	"context"
	"errors"

	"github.com/prometheus/client_golang/prometheus"
)

// Registerer returns a registerer for code that creates its own metrics, such as middleware. It registers collectors
// with r, and makes each [prometheus.CounterVec] and [prometheus.HistogramVec] persistent by replacing its MetricVec.
// No other goroutine may use a vector during its registration. Series and curried vectors that were made from it before
// the registration are only copied.
//
// Other collectors are registered unchanged, and their values are copied into the file at each interval. These include
// single counters, native histograms, and collectors that contain vectors. The [Exporter] logs their names once.
//
// r must be a [*prometheus.Registry] or a result of Registerer, or Registerer panics. A wrapper, such as the result of
// [prometheus.WrapRegistererWith], changes names and labels without telling the metric, whose file would then hold the
// wrong series. Set Namespace and ConstLabels in the metric's options instead.
func Registerer(r prometheus.Registerer) prometheus.Registerer {
	st := mustStoreOf(r)
	st.logsCopies.Store(true)
	return registerer{st}
}

type registerer struct{ store *store }

// Register implements prometheus.Registerer.
func (r registerer) Register(c prometheus.Collector) error {
	switch vec := c.(type) {
	case *prometheus.CounterVec:
		return r.registerVector(c, &vec.MetricVec)
	case *prometheus.HistogramVec:
		return r.registerVector(c, &vec.MetricVec)
	}
	return r.store.registry.Register(c)
}

// registerVector replaces the field *vec of c. It registers c itself, because callers expect to find their own type in
// an AlreadyRegisteredError.
func (r registerer) registerVector(c prometheus.Collector, vec **prometheus.MetricVec) error {
	st := r.store
	st.registerMu.Lock()
	defer st.registerMu.Unlock()
	// A Gather reads the field as soon as c is registered, so try a placeholder. If that fails, c must stay as it is.
	trial := placeholder{c}
	if err := st.registry.Register(trial); err != nil {
		var duplicate prometheus.AlreadyRegisteredError
		if errors.As(err, &duplicate) {
			duplicate.NewCollector = c
			return duplicate
		}
		return err
	}
	st.registry.Unregister(trial)

	if isPersistent(*vec) { // a probe would leave a series in the file and in Quipu
		return st.registry.Register(c)
	}
	v, ok := inspectVector(*vec)
	if !ok || st.wasCopied(v) {
		st.logsCopies.Store(true)
		return st.registry.Register(c)
	}
	*vec = st.addVector(v)
	v.drainOriginal()
	v.isRegistered.Store(true)
	return st.registry.Register(c)
}

// placeholder has the identity of a collector, but no series. A concurrent Gather would copy them, and they would
// count again in the persistent vector.
type placeholder struct{ prometheus.Collector }

func (placeholder) Collect(chan<- prometheus.Metric) {}

// MustRegister implements prometheus.Registerer.
func (r registerer) MustRegister(cs ...prometheus.Collector) {
	for _, c := range cs {
		if err := r.Register(c); err != nil {
			panic(err)
		}
	}
}

// Unregister implements prometheus.Registerer. It first copies the latest counts, which no later Gather would find.
func (r registerer) Unregister(c prometheus.Collector) bool {
	r.store.drainVectors()
	if e := r.store.exporter.Load(); e != nil {
		_ = e.gather(context.Background(), maxScrapeWait, new(gathered)) // the next interval reports a failing collector
	}
	return r.store.registry.Unregister(c)
}
