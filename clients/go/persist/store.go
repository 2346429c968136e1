package persist

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// maxSeries bounds the memory of a store, which keeps even the series that were deleted from their
// vectors. By default, Quipu accepts no more streams from a whole tenant.
const maxSeries = 1_000_000

// store holds the series of one registry, and keeps them in a file if it can. It is safe for concurrent use.
//
// It never logs. A log handler may count in a persistent metric, which would need a lock that the caller holds.
type store struct {
	registry  *prometheus.Registry
	maxSeries int

	// mu guards the fields below. client_golang holds the lock of a vector when it creates a series, so no vector
	// may be used while mu is held. Adding to a series does not need mu.
	mu        sync.Mutex
	series    []*series                       // only grows
	bySource  map[string]*series              // by sourceKey
	creations map[*timestamppb.Timestamp]bool // each series.created
	claims    map[string]string               // by Quipu's name for a metric, the name in the registry
	vectors   []*vector                       // only grows
	dir       string                          // empty until open
	identity  identity                        // set by open
	closed    bool                            // the file is unlocked, so it must not grow
	file      *file                           // nil if there is none
	fileErr   error                           // why new series stay in memory until the next maintain
	damage    error                           // a damaged file that maintain has yet to report
}

// storeOf returns the store of a registry. The store is one of the registry's collectors, so that it lives as long as
// the registry does.
func storeOf(r prometheus.Registerer) (*store, error) {
	registry, ok := r.(*prometheus.Registry)
	if !ok {
		return nil, fmt.Errorf("persist: the registerer is a %T, not a *prometheus.Registry: "+
			"instead of wrapping the registry, set Namespace and ConstLabels in the metric's options", r)
	}
	st := &store{
		registry: registry, maxSeries: maxSeries,
		bySource: make(map[string]*series), claims: make(map[string]string),
		creations: make(map[*timestamppb.Timestamp]bool),
	}
	err := registry.Register(st)
	if registered, ok := errors.AsType[prometheus.AlreadyRegisteredError](err); ok {
		if existing, ok := registered.ExistingCollector.(*store); ok {
			return existing, nil
		}
	}
	return st, err
}

var unsavedDesc = prometheus.NewDesc(statusPrefix+"unsaved_series",
	"Series that are only in memory, so that a crash would lose their latest counts.", nil, nil)

// Describe implements prometheus.Collector.
func (st *store) Describe(ch chan<- *prometheus.Desc) { ch <- unsavedDesc }

// Collect implements prometheus.Collector. It adds nothing to a registry that has no Exporter.
func (st *store) Collect(ch chan<- prometheus.Metric) {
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

func (st *store) addVector(v *vector) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if _, err := st.claim(v.name, v.kind); err == nil { // otherwise mirror reports the error
		st.vectors = append(st.vectors, v)
	}
}

// claim returns Quipu's name for a metric. It fails if another metric has the same name in Quipu, as the counters
// "jobs" and "jobs_total" do, because Quipu would add them up. The caller must hold st.mu.
func (st *store) claim(name string, k kind) (string, error) {
	translated, err := translateName(name, k)
	if err != nil {
		return "", err
	}
	if other, ok := st.claims[translated]; ok && other != name {
		return "", fmt.Errorf("%s and %s would both be %s in Quipu: rename one of them", name, other, translated)
	}
	st.claims[translated] = name
	return translated, nil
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

// isPersistent reports whether a gathered creation time is that of a series that a Factory made.
func (st *store) isPersistent(created *timestamppb.Timestamp) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.creations[created]
}

// persistent returns a series of v. The caller must hold the lock of v's MetricVec.
func (st *store) persistent(v *vector, labels []*dto.LabelPair) *series {
	if s := st.find(v.name, labels); s != nil && s.created != nil && s.hasShape(v.kind, v.bounds) {
		return s // it was deleted from its vector
	}
	s := st.newSeries(v.kind, v.bounds)
	s.created, s.restorable = timestamppb.Now(), true
	// If the store refuses the series, it still counts. To mirror, it then looks like any other series that the store
	// lacks, so mirror gets the same error and reports it.
	_ = st.add(s, v.name, labels)
	return s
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

// add completes the description of a new series, and makes it part of the exports.
func (st *store) add(s *series, name string, labels []*dto.LabelPair) (err error) {
	s.Labels = translateLabels(labels)
	st.mu.Lock()
	defer st.mu.Unlock()
	if len(st.series) >= st.maxSeries {
		return fmt.Errorf("%s exceeds the limit of %d series per process: use fewer label values", name, st.maxSeries)
	}
	if s.Name, err = st.claim(name, s.Kind); err != nil {
		return err
	}
	s.Start = startTime(len(st.series))
	st.series = append(st.series, s)
	st.bySource[sourceKey(name, labels)] = s
	if s.created != nil {
		st.creations[s.created] = true
	}
	_ = st.save(s) // maintain tries again, and reports the error
	return nil
}

// startTime returns the start time for the series at an index of store.series. Each gets its own, even with a coarse
// clock, so that two series with the same translated labels are different streams.
func startTime(index int) int64 { return time.Now().UnixNano() + int64(index) }

// open lets the store keep a file in dir. The next maintain creates it.
func (st *store) open(dir string, id identity) error {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.dir != "" {
		return errors.New("persist: Start was already called for this registry")
	}
	st.dir, st.identity = dir, id
	// Quipu does not count the first value of a stream that started hours before it arrives.
	for i, s := range st.series {
		s.Start = startTime(i)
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
	b, err := st.file.appendSeries(text, s.words())
	if err != nil {
		st.fileErr = err
		return err
	}
	s.last = former.load()
	s.block.Store(b)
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
		former := s.block.Swap(newBlock(&s.description))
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
	series *series // nil if the point is from another process's file
}

// snapshot returns a point for each series, and their time.
func (st *store) snapshot() ([]point, time.Time) {
	st.mu.Lock()
	defer st.mu.Unlock()
	points := make([]point, len(st.series))
	for i, s := range st.series {
		points[i] = point{&s.description, st.readLocked(s), s}
	}
	now := time.Now()
	if st.file != nil {
		st.file.setTime(now)
	}
	return points, now
}

// contents returns the series and the vectors so far. The caller must not modify the slices.
func (st *store) contents() ([]*series, []*vector) {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.series, st.vectors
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
