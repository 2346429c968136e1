//go:build darwin || dragonfly || freebsd || linux || netbsd

package persist

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/quipudb/quipu/clients/go/persist/stream"
)

var testIdentity = identity{
	Version: formatVersion, Boot: stream.BootID(),
	Source: stream.Source{Tenant: "t", Service: "shop", Node: "web1", Instance: "1"},
}

type testFactory struct {
	Factory
	store *store
}

// newFactory returns a factory whose store is not open yet.
func newFactory(t testing.TB) testFactory {
	registry := prometheus.NewRegistry()
	f := testFactory{With(registry), mustStoreOf(registry)}
	t.Cleanup(f.store.close)
	return f
}

func mustOpen(t testing.TB, f testFactory) {
	t.Helper()
	if err := f.store.open(t.TempDir(), testIdentity); err != nil {
		t.Fatal(err)
	}
	if unsaved, damage := f.store.maintain(); unsaved != nil || damage != nil {
		t.Fatal(unsaved, damage)
	}
}

func readFile(t testing.TB, f testFactory) []byte {
	t.Helper()
	data, err := os.ReadFile(f.store.ownPath())
	if err != nil {
		t.Fatal(err)
	}
	return data[:f.store.file.used]
}

// mustDecode returns the value of each counter, and the count of each histogram.
func mustDecode(t testing.TB, data []byte) (_ map[string]float64, damage error) {
	t.Helper()
	c, err := decodeFile(data)
	if err != nil {
		t.Fatal(err)
	}
	got := make(map[string]float64)
	for _, p := range c.pending {
		if s := p.sample(p.Kind); p.Kind == stream.Counter {
			got[p.Key()] = s.sum
		} else {
			got[p.Key()] = float64(s.count())
		}
	}
	return got, c.damage
}

// checkFile checks what the next process would find if this one died now.
func checkFile(t *testing.T, f testFactory, want map[string]float64) {
	t.Helper()
	if got, damage := mustDecode(t, readFile(t, f)); damage != nil || !reflect.DeepEqual(got, want) {
		t.Fatalf("the file has %v (damage: %v), want %v", got, damage, want)
	}
}

var sampleValues = map[string]float64{`a_total{code="200"}`: 1000, "h": 2, `a_total{code="500"}`: 7}

// sampleFile returns a file with sampleValues.
func sampleFile(t testing.TB) []byte {
	f := newFactory(t)
	mustOpen(t, f)
	a := f.NewCounterVec(prometheus.CounterOpts{Name: "a"}, []string{"code"})
	a.WithLabelValues("200").Add(1000)
	h := f.NewHistogram(prometheus.HistogramOpts{Name: "h", Buckets: []float64{1, 2}})
	h.Observe(0.5)
	h.Observe(3)
	a.WithLabelValues("500").Add(7)
	return readFile(t, f)
}

func TestCountsMoveIntoTheFile(t *testing.T) {
	const workers, series, each = 4, 50, 200
	for range 20 {
		f := newFactory(t)
		c := f.NewCounterVec(prometheus.CounterOpts{Name: "c_total"}, []string{"n"})
		h := f.NewHistogram(prometheus.HistogramOpts{Name: "h"})
		want := map[string]float64{"h": workers * series * each}
		for n := range series {
			want[fmt.Sprintf(`c_total{n="%d"}`, n)] = workers * each * 1.5
		}
		var started, done sync.WaitGroup
		for range workers {
			started.Add(1)
			done.Add(1)
			go func() {
				defer done.Done()
				for i := range series * each {
					counter := c.WithLabelValues(fmt.Sprint(i % series))
					counter.Inc()
					counter.Add(0.5)
					h.Observe(1)
					if i == series/2 {
						started.Done()
					}
				}
			}()
		}
		started.Wait()
		mustOpen(t, f)
		done.Wait()
		checkFile(t, f, want)
	}
}

// TestAdditionDuringMove plays a goroutine that has loaded its block just before the series moves.
func TestAdditionDuringMove(t *testing.T) {
	f := newFactory(t)
	s := f.NewCounter(prometheus.CounterOpts{Name: "c_total"}).(*counter).series
	s.addCount(0, 2)
	former := s.block.Load()
	mustOpen(t, f)
	former.words[firstCountWord].Add(countFactor)
	s.followMove(former)
	checkFile(t, f, map[string]float64{"c_total": 3})
}

func TestFileGrowsToItsLimit(t *testing.T) {
	f := newFactory(t)
	mustOpen(t, f)
	first := f.NewCounter(prometheus.CounterOpts{Name: "first_total"})
	large := f.NewHistogramVec(prometheus.HistogramOpts{
		Name: "large", Buckets: prometheus.LinearBuckets(0, 1, 100_000),
	}, []string{"n"})
	for n := 0; f.store.fileErr == nil; n++ {
		large.WithLabelValues(fmt.Sprint(n)).Observe(1)
		first.Inc()
	}
	if unsaved, _ := f.store.maintain(); unsaved == nil || !strings.Contains(unsaved.Error(), "limit of 64 MiB") {
		t.Errorf("maintain returned %v", unsaved)
	}
	got, damage := mustDecode(t, readFile(t, f))
	if n := len(got); damage != nil || n < 10 || got["first_total"] != float64(n) {
		t.Errorf("the file has %v (damage: %v), want all but the last series", got, damage)
	}
	points, _ := f.store.snapshot()
	if last := points[len(points)-1]; last.sample(last.Kind).count() != 1 {
		t.Error("the series beyond the limit does not count")
	}
}

// TestNoSpace uses the limit on the size of files, which fails a write as a full disk does.
func TestNoSpace(t *testing.T) {
	f := newFactory(t)
	mustOpen(t, f)
	c := f.NewCounterVec(prometheus.CounterOpts{Name: "c_total"}, []string{"n"})
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_FSIZE, &limit); err != nil {
		t.Fatal(err)
	}
	full := limit
	full.Cur = reserveBytes + 100
	if err := syscall.Setrlimit(syscall.RLIMIT_FSIZE, &full); err != nil {
		t.Fatal(err)
	}
	want := make(map[string]float64)
	for n := range 1000 {
		c.WithLabelValues(fmt.Sprint(n)).Inc()
		want[fmt.Sprintf(`c_total{n="%d"}`, n)] = 1
	}
	unsaved, _ := f.store.maintain()
	if err := syscall.Setrlimit(syscall.RLIMIT_FSIZE, &limit); err != nil || unsaved == nil {
		t.Fatalf("Setrlimit returned %v, and maintain %v", err, unsaved)
	}
	if unsaved, _ := f.store.maintain(); unsaved != nil {
		t.Fatal(unsaved)
	}
	checkFile(t, f, want)
}

func TestLiveFileIsReplaced(t *testing.T) {
	overwrite := func(b byte) func(string) error {
		return func(path string) error {
			fd, err := os.OpenFile(path, os.O_WRONLY, 0)
			if err == nil {
				_, err = fd.Write(bytes.Repeat([]byte{b}, reserveBytes))
				fd.Close()
			}
			return err
		}
	}
	for name, c := range map[string]struct {
		harm func(path string) error
		want float64
	}{
		"deleted": {func(path string) error { return os.RemoveAll(filepath.Dir(path)) }, 111},
		"zeros":   {overwrite(0), 101}, // the increments since the last read are lost
		"garbage": {overwrite(0x41), 101},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFactory(t)
			mustOpen(t, f)
			counter := f.NewCounter(prometheus.CounterOpts{Name: "c_total"})
			counter.Add(100)
			f.store.snapshot()
			counter.Add(10)
			if err := c.harm(f.store.ownPath()); err != nil {
				t.Fatal(err)
			}
			f.store.snapshot()
			if unsaved, damage := f.store.maintain(); unsaved != nil || damage == nil {
				t.Errorf("maintain returned %v and %v, want only damage", unsaved, damage)
			}
			counter.Inc()
			checkFile(t, f, map[string]float64{"c_total": c.want})
		})
	}
}

func TestSeriesLimit(t *testing.T) {
	f := newFactory(t)
	f.store.maxSeries = 1
	mustOpen(t, f)
	f.NewCounter(prometheus.CounterOpts{Name: "a_total"}).Inc()
	f.NewCounter(prometheus.CounterOpts{Name: "b_total"}).Inc()
	families, _ := f.store.registry.Gather()
	err := f.store.mirror(&gathered{families: families}, time.Now()).refused
	if err == nil || !strings.Contains(err.Error(), "b_total exceeds") {
		t.Errorf("mirror returned %v", err)
	}
	checkFile(t, f, map[string]float64{"a_total": 1})
}

func TestLock(t *testing.T) {
	f := newFactory(t)
	mustOpen(t, f)
	path := f.store.ownPath()
	if dead, err := openDeadFile(path); dead != nil || err != nil {
		t.Fatalf("a live file was opened: %v, %v", dead, err)
	}
	f.store.close()
	dead, err := openDeadFile(path)
	if dead == nil {
		t.Fatalf("a closed file was not opened: %v", err)
	}
	defer dead.Close()
	second, err := openDeadFile(path)
	if second == nil {
		t.Fatalf("one takeover excludes another: %v", err)
	}
	second.Close()
}

// TestCrashDuringAppend stops the copying of the last record at each byte.
func TestCrashDuringAppend(t *testing.T) {
	f := newFactory(t)
	mustOpen(t, f)
	f.NewCounter(prometheus.CounterOpts{Name: "a_total"}).Inc()
	before := readFile(t, f)
	f.NewCounter(prometheus.CounterOpts{Name: "b_total"})
	record := readFile(t, f)[len(before):]
	for n := range len(record) + 1 {
		got, damage := mustDecode(t, slices.Concat(before, record[:n], make([]byte, 1000)))
		if damage != nil || got["a_total"] != 1 || got["b_total"] != 0 {
			t.Fatalf("after %d bytes: got %v (damage: %v)", n, got, damage)
		}
	}
}

// checkDamaged checks that each series of a damaged sampleFile is either right, or skipped with a warning.
func checkDamaged(t *testing.T, description string, data []byte) {
	t.Helper()
	got, damage := mustDecode(t, data)
	for key, value := range got {
		if value != sampleValues[key] {
			t.Fatalf("%s: %s is %v, want %v", description, key, value, sampleValues[key])
		}
	}
	if len(got) < len(sampleValues) && damage == nil {
		t.Fatalf("%s: got %v without a warning", description, got)
	}
}

func TestDamagedFile(t *testing.T) {
	intact := sampleFile(t)
	for at := range intact {
		checkDamaged(t, fmt.Sprint("cut at ", at), intact[:at])
		for _, fill := range []byte{0, 0x41, 0xff} {
			data := slices.Clone(intact)
			copy(data[at:], bytes.Repeat([]byte{fill}, 64))
			checkDamaged(t, fmt.Sprintf("%#x from %d", fill, at), data)
		}
	}

	data := slices.Clone(intact)
	data[bytes.Index(data, []byte("histogram"))]++
	if got, _ := mustDecode(t, data); len(got) != 2 {
		t.Errorf("got %v, want the series before and after the damaged one", got)
	}
}

// TestDamagedCount checks that no change of a single byte leaves a count plausible.
func TestDamagedCount(t *testing.T) {
	for position := range wordBytes {
		for change := uint64(1); change < 256; change++ {
			difference := change << (8 * position) * countInverse
			if min(difference, -difference) < maxGrowth {
				t.Errorf("a change of %d in byte %d changes a count by only %d", change, position, int64(difference))
			}
		}
	}
}

func TestOtherVersion(t *testing.T) {
	record, _ := encodeRecord([]byte(`{"Version":2}`), 5)
	if _, err := decodeFile(record); err == nil || !strings.Contains(err.Error(), "version 2") {
		t.Errorf("got %v", err)
	}
}

// FuzzDecodeFile decodes data, followed by a record whose checksum is valid.
func FuzzDecodeFile(f *testing.F) {
	f.Add(sampleFile(f), []byte(`{"Kind":"histogram","Name":"h","Bounds":[1]}`), uint8(4))
	f.Add([]byte{}, []byte(`{"Version":1}`), uint8(identityWords))
	f.Fuzz(func(t *testing.T, data, text []byte, words uint8) {
		record, _ := encodeRecord(text, int(words))
		data = append(data[:len(data):len(data)], record...)
		c, err := decodeFile(data)
		if err != nil || c.used == 0 {
			return
		}
		for _, p := range c.pending {
			stream.Encode(c.Source, []stream.Point{p.exported()}, time.Now())
		}
		shrunk, err := decodeFile(data[:c.used])
		if err != nil || len(shrunk.pending) != len(c.pending) || (shrunk.damage == nil) != (c.damage == nil) {
			t.Fatalf("shrinking changes %+v to %+v (error: %v)", c, shrunk, err)
		}
	})
}

func TestChurnKeepsTheHeapFlat(t *testing.T) {
	f := newFactory(t)
	mustOpen(t, f)
	c := f.NewCounterVec(prometheus.CounterOpts{Name: "c_total"}, []string{"n"})
	var first, last runtime.MemStats
	for round := range 200 {
		for n := range 1000 {
			c.WithLabelValues(fmt.Sprint(round, "-", n)).Inc()
		}
		c.Reset()
		points, _ := f.store.snapshot()
		for _, p := range points {
			p.series.SetOutcome(p.values.exported(), stream.Accepted)
		}
		runtime.GC()
		f.store.free(true /* isComplete */)
		if runtime.ReadMemStats(&last); round == 0 {
			first = last
		}
	}
	if last.HeapAlloc > first.HeapAlloc+3<<20 {
		t.Errorf("the heap grew from %d to %d bytes", first.HeapAlloc, last.HeapAlloc)
	}
}

// TestCrashDuringSlotReuse stops the clearing of a slot, and the writing of its next series, at each byte.
func TestCrashDuringSlotReuse(t *testing.T) {
	f := newFactory(t)
	mustOpen(t, f)
	old := f.NewCounter(prometheus.CounterOpts{Name: "a_total"}).(*counter)
	old.Add(5)
	f.NewCounter(prometheus.CounterOpts{Name: "b_total"}).Inc()
	b, used := old.series.block.Load(), readFile(t, f)
	f.store.file.removeSeries(b)
	freed := readFile(t, f)
	if f.NewCounter(prometheus.CounterOpts{Name: "c_total"}).(*counter).series.block.Load().slot != b.slot {
		t.Fatal("the slot was not reused")
	}
	reused, end := readFile(t, f), b.slot.at+b.slot.size
	for at := b.slot.at + wordBytes; at <= end; at++ {
		clearing := slices.Concat(freed[:at], used[at:])
		writing := slices.Concat(freed[:b.slot.at], reused[b.slot.at:at], freed[at:])
		for _, data := range [][]byte{clearing, writing} {
			got, damage := mustDecode(t, data)
			if damage != nil || got["a_total"] != 0 || got["b_total"] != 1 || got["c_total"] != 0 {
				t.Fatalf("at byte %d: got %v (damage: %v)", at, got, damage)
			}
		}
	}
}

func TestOfferedValuesAreNotAlwaysTrusted(t *testing.T) {
	intact := sampleFile(t)
	otherBoot := slices.Clone(intact)
	id := testIdentity
	id.Boot = strings.Repeat("x", len(id.Boot))
	text, _ := json.Marshal(id)
	record, wordsAt := encodeRecord(text, identityWords)
	copy(record[wordsAt:], intact[wordsAt:][:identityWords*wordBytes])
	copy(otherBoot, record)
	shrunk := intact[:bytes.LastIndex(intact, []byte(marker))] // as release 0.1.0 does
	for i, data := range [][]byte{intact, otherBoot, shrunk} {
		c, err := decodeFile(data)
		if err != nil || c.damage != nil || c.hasOffered != (i == 0 && stream.BootID() != "") {
			t.Errorf("file %d: got %+v (error: %v)", i, c, err)
		}
	}
}
