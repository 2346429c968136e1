package persist

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"weak"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/quipudb/quipu/clients/go/persist/stream"
)

// store holds the series of one registry, and keeps them in a file if it can. It is safe for concurrent use.
//
// It never logs. A log handler may count in a persistent metric, which would need a lock that the caller holds.
type store struct {
	registry  *prometheus.Registry
	maxSeries int

	registerMu  sync.Mutex                  // is held while a vector is registered
	logsCopies  atomic.Bool                 // the user expects metrics to be persistent, so mirror names the others
	restoration atomic.Pointer[restoration] // the latest, or nil
	exporter    atomic.Pointer[Exporter]    // nil before Start and after Close

	// These are guarded by Exporter.gatherTurn.
	lastGather time.Time // when the last mirrored Gather began; zero before the first
	lastOTel   time.Time // like lastGather, for the last one with a metric of OpenTelemetry's exporter
	ownMetrics []string  // Config.OwnMetrics

	// mu guards the fields below. client_golang holds the lock of a vector when it creates a series, so no vector
	// may be used while mu is held. Adding to a series does not need mu.
	mu       sync.Mutex
	series   []*series
	added    int                                  // how many series the store has ever had
	bySource map[string]*series                   // by sourceKey
	families map[string]*family                   // by Quipu's name
	metrics  map[*timestamppb.Timestamp]metricRef // by metric.created
	vectors  []*vector
	dir      string   // empty until open
	identity identity // set by open
	closed   bool     // the file is unlocked, so only its counts may change
	file     *file    // nil if there is none
	fileErr  error    // why new series stay in memory until the next maintain
	damage   error    // a damaged file that maintain has yet to report
}

// family is what a store remembers about all series with one name, including those that it has freed.
type family struct {
	name string // in the registry
	// These are guarded by store.mu.
	hasFreed     bool
	freedCreated time.Time // the latest creation time of a copied series that was freed
	// These are guarded by Exporter.gatherTurn.
	loggedCopy, loggedBaseline bool
}

// metricRef refers to a persistent metric without keeping it alive.
type metricRef struct {
	metric weak.Pointer[metric]
	series *series
}

// storeOf returns the store of a registry. The store is one of the registry's collectors, so that it lives as long as
// the registry does.
func storeOf(r prometheus.Registerer) (*store, error) {
	if r, ok := r.(registerer); ok {
		return r.store, nil
	}
	registry, ok := r.(*prometheus.Registry)
	if !ok {
		return nil, fmt.Errorf("persist: the registerer is a %T, not a *prometheus.Registry: "+
			"instead of wrapping the registry, set Namespace and ConstLabels in the metric's options", r)
	}
	st := &store{
		registry: registry, maxSeries: stream.MaxSeries,
		bySource: make(map[string]*series), families: make(map[string]*family),
		metrics: make(map[*timestamppb.Timestamp]metricRef),
	}
	err := registry.Register(st)
	var registered prometheus.AlreadyRegisteredError
	if errors.As(err, &registered) {
		if existing, ok := registered.ExistingCollector.(*store); ok {
			return existing, nil
		}
	}
	return st, err
}

func mustStoreOf(r prometheus.Registerer) *store {
	st, err := storeOf(r)
	if err != nil {
		panic(err)
	}
	return st
}

var unsavedDesc = prometheus.NewDesc(statusPrefix+"unsaved_series",
	"Series that are only in memory, so that a crash would lose their latest counts.", nil, nil)

// Describe implements prometheus.Collector.
func (st *store) Describe(ch chan<- *prometheus.Desc) { ch <- unsavedDesc }

// Collect implements prometheus.Collector. It adds nothing to a registry that has no Exporter.
func (st *store) Collect(ch chan<- prometheus.Metric) {
	st.drainVectors() // without an Exporter, nothing else does
	st.mu.Lock()
	opened, unsaved := st.dir != "", len(st.series)
	if st.file != nil {
		unsaved -= st.file.series
	}
	st.mu.Unlock()
	if opened {
		ch <- prometheus.MustNewConstMetric(unsavedDesc, prometheus.GaugeValue, float64(unsaved))
	}
}

// addVector returns the persistent replacement for the MetricVec of v.
func (st *store) addVector(v *vector) *prometheus.MetricVec {
	vec := prometheus.NewMetricVec(v.desc, func(labelValues ...string) prometheus.Metric {
		return v.newMetric(prometheus.MakeLabelPairs(v.desc, labelValues))
	})
	v.store, v.persistent = st, weak.Make(vec)
	markPersistent(vec)
	st.mu.Lock()
	defer st.mu.Unlock()
	_, _ = st.claim(v.name, v.kind) // mirror reports the error
	st.vectors = append(st.vectors, v)
	return vec
}

func (st *store) allVectors() []*vector {
	st.mu.Lock()
	defer st.mu.Unlock()
	return slices.Clone(st.vectors)
}

// gather is the registry's Gather, with all that the vectors have counted so far.
func (st *store) gather() ([]*dto.MetricFamily, error) {
	st.drainVectors()
	return st.registry.Gather()
}

func (st *store) drainVectors() {
	for _, v := range st.allVectors() {
		v.drainOriginal()
	}
}

// claim returns Quipu's name for a metric, and adds its family. It fails if another metric has the same name in Quipu,
// as the counters "jobs" and "jobs_total" do, because Quipu would add them up. The caller must hold st.mu.
func (st *store) claim(name string, k kind) (string, error) {
	translated, err := stream.TranslateName(name, k)
	if err != nil {
		return "", err
	}
	switch f := st.families[translated]; {
	case f == nil:
		st.families[translated] = &family{name: name}
	case f.name != name:
		return "", fmt.Errorf("%s and %s would both be %s in Quipu: rename one of them", name, f.name, translated)
	}
	return translated, nil
}

// hasFreed reports whether any series was freed that has this name in Quipu.
func (st *store) hasFreed(name string) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	f := st.families[name]
	return f != nil && f.hasFreed
}

// mayHaveFreed reports whether a copied series with this name in Quipu and this creation time may have been freed.
func (st *store) mayHaveFreed(name string, created time.Time) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	f := st.families[name]
	return f != nil && !created.IsZero() && !created.After(f.freedCreated)
}

// wasCopied reports whether v has series that may have been copied during an earlier registration. They must not be
// counted again.
func (st *store) wasCopied(v *vector) bool {
	name, _ := stream.TranslateName(v.name, v.kind)
	return slices.ContainsFunc(collect(v.original), func(m prometheus.Metric) bool {
		value := valueOf(m)
		s := st.find(v.name, value.Label)
		return s != nil && s.isCopy || st.mayHaveFreed(name, createdOf(value).AsTime())
	})
}

// sourceKey identifies a series in the registry. labels must be sorted.
func sourceKey(name string, labels []*dto.LabelPair) string {
	const separator = 0xff // not in UTF-8
	key := append(make([]byte, 0, 256), name...)
	for _, l := range labels {
		key = append(append(key, separator), l.GetName()...)
		key = append(append(key, separator), l.GetValue()...)
	}
	return string(key)
}

// find returns the latest series with a name and labels in the registry, or nil.
func (st *store) find(name string, labels []*dto.LabelPair) *series {
	key := sourceKey(name, labels)
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.bySource[key]
}

// seriesOf returns the series of the persistent metric that has a gathered creation time, or nil.
func (st *store) seriesOf(created *timestamppb.Timestamp) *series {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.metrics[created].series
}

// initMetric makes m a metric of v.
func (st *store) initMetric(m *metric, v *vector, labels []*dto.LabelPair) {
	*m = metric{
		store: st, desc: v.desc, labels: labels, created: timestamppb.Now(),
		exemplars: make([]atomic.Pointer[dto.Exemplar], len(v.bounds)+1),
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	if s := st.bySource[sourceKey(v.name, labels)]; s != nil && !s.isCopy && s.hasShape(v.kind, v.bounds) {
		m.series, m.initial = s, st.readLocked(s).sample(s.Kind) // it was deleted from its vector, but not yet freed
	} else {
		m.series = st.newSeries(v.kind, v.bounds)
		m.series.restorable = true
		if err := st.add(m.series, v.name, labels); err != nil {
			// The metric still counts. mirror takes it for an ordinary one, gets the same error, and reports it.
			return
		}
	}
	m.series.metrics++
	st.metrics[m.created] = metricRef{weak.Make(m), m.series}
}

// markDormant keeps s out of the exports until it counts. In a crash loop, each run would otherwise start a stream
// for every series that the node has ever had, and could exhaust Quipu's limit.
func (st *store) markDormant(s *series) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if s.block.Load().words[ackWord].Load() == 0 { // it has never been exported
		s.isDormant = true
		s.acknowledge(zeroValues(&s.description))
	}
}

// newSeries returns a series in memory, which is not part of the store yet.
func (st *store) newSeries(k kind, bounds []float64) *series {
	s := &series{description: description{Kind: k, Bounds: bounds}, mu: &st.mu}
	s.block.Store(newBlock(&s.description))
	s.last = zeroValues(&s.description)
	s.offered = s.last
	return s
}

func (s *series) hasShape(k kind, bounds []float64) bool {
	return s.Kind == k && slices.Equal(s.Bounds, bounds)
}

// add completes the description of a new series, and makes it part of the exports. The caller must hold st.mu.
func (st *store) add(s *series, name string, labels []*dto.LabelPair) (err error) {
	if len(st.series) >= st.maxSeries {
		return fmt.Errorf("%s exceeds the limit of %d series per process: use fewer label values", name, st.maxSeries)
	}
	if s.Name, err = st.claim(name, s.Kind); err != nil {
		return err
	}
	s.Labels, s.Start = stream.TranslateLabels(labels), st.nextStart()
	s.source, s.family = sourceKey(name, labels), st.families[s.Name]
	s.hasPredecessor = st.bySource[s.source] != nil
	st.series = append(st.series, s)
	st.bySource[s.source] = s
	_ = st.save(s) // maintain tries again, and reports the error
	return nil
}

// nextStart returns the start time for a series. Each gets its own, even with a coarse clock, so that two series with
// the same translated labels are different streams. The caller must hold st.mu.
func (st *store) nextStart() int64 {
	st.added++
	return time.Now().UnixNano() + int64(st.added)
}

// open lets the store keep a file in dir. The next maintain creates it.
func (st *store) open(dir string, id identity) error {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.dir != "" {
		return errors.New("persist: Start was already called for this registry")
	}
	st.dir, st.identity = dir, id
	// Quipu does not count the first value of a stream that started hours before it arrives.
	for _, s := range st.series {
		s.Start = st.nextStart()
	}
	return nil
}

// maintain moves the series in memory to the file. It first creates a file if there is none, or if it was deleted.
// unsaved is the reason why some series remain in memory, and damage describes a file that had to be replaced.
func (st *store) maintain() (unsaved, damage error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.closed {
		return nil, nil
	}
	if st.file != nil {
		if err := st.file.check(); err != nil {
			st.abandonFile(err)
		}
	}
	damage, st.damage, st.fileErr = st.damage, nil, nil
	if st.file == nil {
		if st.file, unsaved = createFile(st.dir, st.identity); unsaved != nil {
			return unsaved, damage
		}
	}
	st.file.setTime(time.Now())
	for _, s := range st.series {
		if err := st.save(s); err != nil {
			unsaved = err
		}
	}
	return unsaved, damage
}

// save moves s to the file, if there is one and s is in memory. The caller must hold st.mu.
func (st *store) save(s *series) error {
	former := s.block.Load()
	if former.file != nil || st.file == nil || st.closed || st.fileErr != nil {
		return nil
	}
	text, err := json.Marshal(&s.description)
	if err != nil {
		return fmt.Errorf("describe %s: %w", s.Name, err)
	}
	b, err := st.file.addSeries(text, blockWords(&s.description))
	if err != nil {
		st.fileErr = err
		return err
	}
	s.last = former.load()
	b.words[ackWord].Store(former.words[ackWord].Load())
	s.block.Store(b)
	s.setOffered(s.offered)
	s.drain(former)
	return nil
}

// abandonFile moves all series to memory, and deletes the file. A damaged series returns to the
// values of its last read, so it never falls below an export. The caller must hold st.mu.
func (st *store) abandonFile(cause error) {
	for _, s := range st.series {
		if s.block.Load().file == nil {
			continue
		}
		former := s.block.Swap(newBlock(&s.description)) // without its acknowledgment, so it is exported again
		if v := former.load(); v.canFollow(s.last, s.Kind) {
			s.last = v
		}
		s.addValues(s.last)
	}
	st.file.remove()
	st.file, st.damage = nil, cause
}

// read returns the current values of s.
func (st *store) read(s *series) values {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.readLocked(s)
}

func (st *store) readLocked(s *series) values {
	b := s.block.Load()
	if b.holds(s.last) {
		return s.last
	}
	if v := b.load(); b.file == nil || v.canFollow(s.last, s.Kind) {
		s.last = v
	} else {
		st.abandonFile(fmt.Errorf("%s was overwritten", b.file.path))
	}
	return s.last
}

// point is the state of a series at the time of an export.
type point struct {
	*description
	values
	offered        values // the highest values that Quipu may have accepted before
	isAcknowledged bool   // Quipu has received the values

	// These are for a series of this process.
	series    *series
	isDormant bool
	// offeredAt is for a series in another process's file. It is the position of the words of offered.
	offeredAt int64
}

// repeated returns p with the values that it had offered.
func (p point) repeated() point {
	p.values = p.offered
	return p
}

// snapshot returns a point for each series, and their time.
func (st *store) snapshot() ([]point, time.Time) {
	st.mu.Lock()
	defer st.mu.Unlock()
	points := make([]point, len(st.series))
	for i, s := range st.series {
		v := st.readLocked(s)
		points[i] = point{
			description: &s.description, values: v, offered: s.offered, isAcknowledged: s.block.Load().hasAcknowledged(v),
			series: s, isDormant: s.isDormant,
		}
	}
	now := time.Now()
	if st.file != nil {
		st.file.setTime(now)
	}
	return points, now
}

// ownPath returns the path of the file, or "".
func (st *store) ownPath() string {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.file == nil {
		return ""
	}
	return st.file.path
}

// close lets other processes take over the file. The series in it continue to count there.
func (st *store) close() {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.closed = true
	if st.file != nil {
		st.file.unlock()
	}
}
