//go:build linux

package multiproc

// The multiprocess format has one file per process and kind, such as counter_1234.db, in the machine's byte order:
//
//	file:  bytes used (4) | padding (4) | entries
//	entry: key length (4) | key | 1 to 8 spaces, to a multiple of 8 bytes | value (float64) | time (float64)
//
// A key is the JSON array [metric, sample, labels, help]. Entries are only appended, and "bytes used" is raised after
// each. A histogram has a sum, and one entry per bucket, which is not cumulative. The bucket +Inf is created last.

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"slices"
	"strconv"

	dto "github.com/prometheus/client_model/go"

	"github.com/quipudb/quipu/clients/go/persist/stream"
)

const (
	wordBytes = 8
	// maxFileBytes bounds the memory for reading a file. It holds over a million entries.
	maxFileBytes = 256 << 20
)

type entry struct {
	key   []byte
	value float64
}

// valueOffset returns the position of the value in an entry.
func valueOffset(keyBytes int) int { return (4+keyBytes)/wordBytes*wordBytes + wordBytes }

// reader reads files. Its results are valid until its next read. It does not map files, because the process would
// crash if one were truncated.
type reader struct {
	data    []byte
	entries []entry
}

// read returns the used part of a file that may be growing.
func (r *reader) read(f *os.File) ([]byte, error) {
	var header [wordBytes]byte
	if _, err := f.ReadAt(header[:], 0); err != nil && !errors.Is(err, io.EOF) { // a new file is empty
		return nil, err
	}
	size := max(min(int(binary.NativeEndian.Uint32(header[:])), maxFileBytes)-wordBytes, 0)
	r.data = slices.Grow(r.data[:0], size)[:size]
	n, err := f.ReadAt(r.data, wordBytes)
	if r.data = r.data[:n]; errors.Is(err, io.EOF) {
		err = nil
	}
	return r.data, err
}

// decode returns the entries of the last read. After damage, it returns those before it.
func (r *reader) decode() (entries []entry, damage error) {
	r.entries = r.entries[:0]
	for data := r.data; len(data) > 0; {
		var keyBytes int
		if len(data) >= wordBytes {
			keyBytes = int(binary.NativeEndian.Uint32(data))
		}
		at := valueOffset(keyBytes)
		if keyBytes == 0 || at+2*wordBytes > len(data) || data[4] != '[' {
			return r.entries, fmt.Errorf("it is damaged after %d entries, exceeds %d MiB, or is from a prometheus_client "+
				"before 0.18", len(r.entries), maxFileBytes>>20)
		}
		value := math.Float64frombits(binary.NativeEndian.Uint64(data[at:]))
		r.entries = append(r.entries, entry{data[4:][:keyBytes], value})
		data = data[at+2*wordBytes:]
	}
	return r.entries, nil
}

// encodeEntries returns the content of a file.
func encodeEntries(entries []entry) []byte {
	data := make([]byte, wordBytes)
	for _, e := range entries {
		end := len(data) + valueOffset(len(e.key))
		data = append(binary.NativeEndian.AppendUint32(data, uint32(len(e.key))), e.key...)
		for len(data) < end {
			data = append(data, ' ')
		}
		data = binary.NativeEndian.AppendUint64(data, math.Float64bits(e.value))
		data = binary.NativeEndian.AppendUint64(data, 0)
	}
	binary.NativeEndian.PutUint32(data, uint32(len(data)))
	return data
}

// sample is the meaning of a key.
type sample struct {
	stream.Description         // without Bounds and Start
	key                string  // the result of Description.Key
	metric             string  // the name that the service uses
	isSum              bool    // the entry adds to Values.Sum, and not to a count
	bound              float64 // of the count's bucket
}

func parseSample(kind stream.Kind, key []byte) (*sample, error) {
	var metric, name string
	var labels map[string]string
	if err := json.Unmarshal(key, &[]any{&metric, &name, &labels}); err != nil {
		return nil, fmt.Errorf("the key %.100q is invalid: %w", key, err)
	}
	s := &sample{metric: metric, isSum: name == metric+"_sum", bound: math.Inf(1)}
	var err error
	switch {
	case kind == stream.Counter:
		s.metric, s.isSum = name, true
	case kind == stream.Histogram && !s.isSum:
		if s.bound, err = strconv.ParseFloat(labels["le"], 64); err != nil || math.IsNaN(s.bound) {
			return nil, fmt.Errorf("the key %.100q has no valid bound", key)
		}
		s.bound = max(s.bound, -math.MaxFloat64) // JSON has no infinity
		delete(labels, "le")
	}
	var pairs []*dto.LabelPair
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		pairs = append(pairs, &dto.LabelPair{Name: new(name), Value: new(labels[name])})
	}
	s.Kind, s.Labels = kind, stream.TranslateLabels(pairs)
	if s.Name, err = stream.TranslateName(s.metric, kind); err != nil {
		return nil, err
	}
	s.key = s.Key()
	return s, nil
}
