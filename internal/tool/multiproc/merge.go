//go:build linux

package multiproc

// A service's /metrics shows the sum of all files in the live directory, so it continues after a restart. To keep that
// fast, the files of earlier runs become one file per kind before each start. Those are shown, but never exported.

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/quipudb/quipu/clients/go/persist/stream"
)

const (
	// mergeDir first holds the merged files, and then the files that they have replaced.
	mergeDir = "merge"
	// maxMergedEntries keeps /metrics from growing forever with series that the service has once had.
	maxMergedEntries = 250_000
)

// merge replaces the live directory with one that has only the sums of its counters, histograms and summaries. If it
// cannot store those, /metrics starts from 0. It may be interrupted at any point.
func (w *workspace) merge() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.clearMergeDir(); err != nil {
		return err
	}
	if err := w.writeSums(); err != nil {
		w.reporter.Report(mergeFailure, err)
		if err := w.clearMergeDir(); err != nil {
			return err
		}
	}
	if err := makeDirLike(w.path(mergeDir), w.root); err != nil {
		return err
	}
	if err := exchange(w.path(mergeDir), w.path(liveDir)); err != nil {
		return err
	}
	return errors.Join(w.makeLive(), w.clearMergeDir())
}

// clearMergeDir deletes mergeDir, once its files have links.
func (w *workspace) clearMergeDir() error {
	if err := w.scanDir(mergeDir); err != nil {
		return err
	}
	return os.RemoveAll(w.path(mergeDir))
}

// writeSums writes the sums of the live files to mergeDir.
func (w *workspace) writeSums() error {
	// Python adds the files in the order of the directory. In another order, a sum could be lower in its last digit,
	// which Prometheus would take for a reset.
	var names []string
	err := eachEntry(w.path(liveDir), func(name []byte, _ uint64) {
		if bytes.HasSuffix(name, []byte(".db")) {
			names = append(names, string(name))
		}
	})
	if err != nil {
		return err
	}
	if err := makeDirLike(w.path(mergeDir), w.root); err != nil {
		return err
	}
	for _, kind := range []stream.Kind{stream.Counter, stream.Histogram, stream.Summary} {
		sums, err := w.sumFiles(kind, names)
		if err != nil {
			return err
		}
		if len(sums) == 0 {
			continue
		}
		path := filepath.Join(w.path(mergeDir), string(kind)+"_restored.db")
		if err := writeFile(path, encodeEntries(sums)); err != nil {
			return err
		}
	}
	return nil
}

// sumFiles adds up those of the named live files that have a kind.
func (w *workspace) sumFiles(kind stream.Kind, names []string) (sums []entry, err error) {
	index := make(map[string]int)
	for _, name := range names {
		if !strings.HasPrefix(name, string(kind)+"_") {
			continue
		}
		f, err := openFile(filepath.Join(w.path(liveDir), name), os.O_RDONLY)
		if err != nil {
			return nil, err
		}
		_, err = w.first.read(f)
		f.Close()
		if err != nil {
			return nil, err
		}
		entries, _ := w.first.decode() // the next poll reports damage
		for _, e := range entries {
			i, ok := index[string(e.key)]
			if !ok {
				if _, err := w.sampleOf(kind, e.key); err != nil {
					continue // it would break /metrics
				}
				i, index[string(e.key)] = len(sums), len(sums)
				sums = append(sums, entry{key: slices.Clone(e.key)})
			}
			if isFinite(e.value) { // one NaN would otherwise outlast every restart
				sums[i].value += e.value
			}
		}
		if len(sums) > maxMergedEntries {
			return nil, fmt.Errorf("the %ss of earlier runs have over %d samples: use fewer label values",
				kind, maxMergedEntries)
		}
	}
	return sums, nil
}
