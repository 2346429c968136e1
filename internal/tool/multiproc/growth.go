//go:build linux

package multiproc

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/persist/stream"
)

// slot says where the growth of an entry belongs.
type slot struct {
	series *series // nil if the entry is not exported
	bucket int     // an index of Values.Counts, or sumBucket
}

const sumBucket = -1

// addGrowth adds what a file has counted beyond its positions to the sums. w.first must have read the file.
func (w *workspace) addGrowth(f *file, now time.Time, isRunning, rebooted bool) error {
	entries, damage := w.first.decode()
	again := entries
	if isRunning {
		// A read can overlap a write, and see half of a value. Two reads are unlikely to be wrong in the same way.
		if _, err := w.second.read(f.fd); err != nil {
			return err
		}
		again, damage = w.second.decode()
		entries = entries[:min(len(entries), len(again))]
	}
	if damage != nil {
		w.reporter.Report(stream.DamageFailure, fmt.Errorf("%s: %w", w.linkPath(f), damage))
	}
	positions, source, err := w.positionsOf(f, entries)
	if err != nil {
		return err
	}
	if rebooted && len(entries) < len(positions) { // a power loss has removed entries, and others will take their places
		positions, source = positions[:len(entries)], inMemory
	}
	if !isRunning && slices.EqualFunc(entries, positions, func(e entry, at float64) bool { return e.value == at }) {
		if source == inMemory {
			f.source, f.positions = inMemory, positions
		}
		return nil
	}
	f.source, w.hasGrown = inMemory, true
	f.positions = append(positions, make([]float64, max(len(entries)-len(positions), 0))...)
	if len(f.slots) != len(entries) {
		f.slots = w.slotsOf(f.kind, entries)
	}
	for i, s := range f.slots {
		if s.series == nil {
			continue
		}
		s.series.used = now
		if err := s.advance(&f.positions[i], entries[i].value, again[i].value, rebooted); err != nil {
			w.reporter.Report(stream.SkipFailure, fmt.Errorf("%s: %w", s.series.Key(), err))
		}
	}
	return nil
}

// positionsOf returns the positions of a file that has the given entries. source is onDisk if they are saved there.
func (w *workspace) positionsOf(f *file, entries []entry) (positions []float64, source positionSource, err error) {
	switch f.source {
	case inMemory:
		return f.positions, inMemory, nil
	case onDisk:
		positions, err := readPositions(w.positionsPath(f))
		if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, errDamaged) {
			return positions, onDisk, err
		}
		w.reporter.Report(stream.DamageFailure, err)
	}
	positions = make([]float64, len(entries))
	for i, e := range entries {
		if isFinite(e.value) {
			positions[i] = e.value
		}
	}
	w.mustSave = true
	return positions, inMemory, nil
}

func isFinite(v float64) bool { return !math.IsNaN(v) && !math.IsInf(v, 0) }

// advance adds the growth of an entry to its series, and moves its position. first and second are from two reads.
func (s slot) advance(position *float64, first, second float64, rebooted bool) error {
	low, high := min(first, second), max(first, second)
	canFall := s.bucket == sumBucket && s.series.Kind != stream.Counter // observations can be negative
	growth := low - *position
	const maxCount = 1 << 53
	if !isFinite(s.series.Sum+growth) || low < 0 && !canFall ||
		s.bucket != sumBucket && (low >= maxCount || low != math.Trunc(low)) {
		return fmt.Errorf("the value %v cannot be counted", low)
	}
	switch {
	case growth >= 0:
	case rebooted: // a power loss has left an old page
		growth = 0
	case canFall:
	case high < *position:
		// Two objects that overwrite each other's values look like a reset each time, and would count again and again.
		return fmt.Errorf("it has fallen from %v to %v, and is not counted until it passes that value: "+
			"do not reset it, and create it only once per process", *position, high)
	default: // half of a value
		return nil
	}
	if *position = low; growth == 0 {
		return nil
	}
	if s.bucket == sumBucket {
		s.series.Sum += growth
	} else {
		s.series.Counts[s.bucket] += uint64(growth)
	}
	s.series.IsAcknowledged = false
	return nil
}

// slotsOf returns a slot for each entry of a file, and creates the series that are missing.
func (w *workspace) slotsOf(kind stream.Kind, entries []entry) []slot {
	samples := make([]*sample, len(entries))
	groups := make(map[string][]int)   // the entries of each series
	metrics := make(map[string]string) // the service's name for each of Quipu's
	for i, e := range entries {
		s, err := w.sampleOf(kind, e.key)
		if err == nil && metrics[s.Name] != "" && metrics[s.Name] != s.metric {
			err = fmt.Errorf("%s and %s would both be %s in Quipu: rename one of them", s.metric, metrics[s.Name], s.Name)
		}
		if err != nil {
			w.reporter.Report(stream.SkipFailure, err)
			continue
		}
		samples[i], metrics[s.Name], groups[s.key] = s, s.metric, append(groups[s.key], i)
	}

	slots := make([]slot, len(entries))
	for _, group := range groups {
		var bounds []float64
		for _, i := range group {
			if !samples[i].isSum {
				bounds = append(bounds, samples[i].bound)
			}
		}
		if kind != stream.Counter && !slices.Contains(bounds, math.Inf(1)) {
			continue // the process is still creating its entries
		}
		slices.Sort(bounds)
		bounds = slices.DeleteFunc(slices.Compact(bounds), func(b float64) bool { return math.IsInf(b, 1) })
		series, err := w.account().find(samples[group[0]], bounds, w.progress.Polled)
		w.reporter.Report(stream.SkipFailure, err)
		for _, i := range group {
			slots[i] = slot{series, sumBucket}
			if !samples[i].isSum {
				slots[i].bucket, _ = slices.BinarySearch(bounds, samples[i].bound)
			}
		}
	}
	return slots
}

// sampleOf is parseSample with a cache, because each new worker has the same keys.
func (p *poller) sampleOf(kind stream.Kind, key []byte) (*sample, error) {
	if s := p.samples[kind][string(key)]; s != nil {
		return s, nil
	}
	s, err := parseSample(kind, key)
	if err != nil {
		return nil, err
	}
	if p.samples == nil || len(p.samples[kind]) >= stream.MaxSeries {
		p.samples = map[stream.Kind]map[string]*sample{stream.Counter: {}, stream.Histogram: {}, stream.Summary: {}}
	}
	p.samples[kind][string(key)] = s
	return s, nil
}
