package persist

// A file is a sequence of records, in the byte order of its machine. Each starts at a multiple of 8 bytes.
//
//	+--------+-------------+------------+---------------------+------------+---------+
//	| marker | text length | word count | text (JSON), padded | words      | CRC-32C |
//	| 8      | 4           | 4          | multiple of 8       | 8 per word | 8       |
//	+--------+-------------+------------+---------------------+------------+---------+
//
// The text of the first record is an identity, and its words are timeWord and seriesWord. The rest of the file consists
// of slots, each of which is zero or holds two records. The first has the description and the block of a series. The
// second has offeredText, and the highest values of that series that Quipu may have accepted; see takeover.go.
// Release 0.1.0 writes only the first, and skips the second.
//
// While a slot is in use, only the words change, so the checksum covers everything before them. It comes after them, so
// that damage to any large range that includes the words also fails the check. After a damaged record, a reader looks
// for the next marker. A label value cannot imitate the marker, which is not valid UTF-8.
//
// Nothing is synced. After a power loss, each page may be old, or zero. Quipu ignores old values.

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/quipudb/quipu/clients/go/persist/stream"
)

const (
	formatVersion = 1

	fileSuffix = ".persist"
	tempSuffix = ".persist-new"

	marker        = "\xffquipu\xff\n"
	wordBytes     = 8
	preambleBytes = len(marker) + 8

	offeredText = `"offered"` // unlike a description, not an object

	// slotAlignment rounds up the size of a slot, so that a freed one also fits series with slightly longer labels.
	slotAlignment = 64
	maxFileBytes  = 64 << 20
	// reserveBytes is the step in which a file grows.
	reserveBytes = 64 << 10
)

// The words of the first record.
const (
	timeWord   = iota // when the process was last known to run, in Unix nanoseconds
	seriesWord        // the number of series
	identityWords
)

// identity says for whom a process counts.
type identity struct {
	Version int
	stream.Source
	Boot string `json:",omitempty"` // see stream.BootID
}

// slot is a range of a file, in bytes.
type slot struct{ at, size int }

// file is the file of this process. It is not safe for concurrent use, but its blocks are.
type file struct {
	path string
	fd   *os.File
	// data maps maxFileBytes from the start, so that the file can grow without moving a value.
	data           []byte
	used, reserved int // bytes of data
	series         int
	header         []atomic.Uint64 // the words of the first record
	freeSlots      map[int][]slot  // by size
}

// createFile creates a locked file in dir. The file gets its name when it is complete. Until then,
// another process would take it for the damaged file of a dead one.
func createFile(dir string, id identity) (_ *file, err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	name := filepath.Join(dir, rand.Text())
	f := &file{path: name + tempSuffix, freeSlots: make(map[int][]slot)}
	if f.fd, err = os.OpenFile(f.path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			f.remove()
		}
	}()
	if err := lock(f.fd); err != nil {
		return nil, fmt.Errorf("lock %s: %w", f.path, err)
	}
	if f.data, err = mmap(f.fd, maxFileBytes); err != nil {
		return nil, fmt.Errorf("map %s: %w", f.path, err)
	}
	// Goroutines add to blocks without a lock, so only the garbage collector knows when the last one has finished.
	runtime.AddCleanup(f, munmap, f.data)
	text, err := json.Marshal(id)
	if err != nil {
		return nil, err
	}
	first, err := f.allocate(recordBytes(len(text), identityWords))
	if err != nil {
		return nil, err
	}
	f.header = f.writeRecord(first.at, text, identityWords)
	if err := os.Rename(f.path, name+fileSuffix); err != nil {
		return nil, err
	}
	f.path = name + fileSuffix
	return f, nil
}

func (f *file) setTime(t time.Time) { f.header[timeWord].Store(uint64(t.UnixNano())) }

// addSeries returns a new block. If the process dies during the call, the file lacks the series, and is not damaged.
func (f *file) addSeries(text []byte, words int) (*block, error) {
	firstBytes, offeredWords := recordBytes(len(text), words), words-sumWord
	s, err := f.allocate(firstBytes + recordBytes(len(offeredText), offeredWords))
	if err != nil {
		return nil, err
	}
	b := &block{file: f, slot: s}
	b.offered = f.writeRecord(s.at+firstBytes, []byte(offeredText), offeredWords)
	b.words = f.writeRecord(s.at, text, words)
	f.series++
	f.header[seriesWord].Store(uint64(f.series))
	return b, nil
}

// removeSeries is the reverse of addSeries. If the process dies during the call, the file is not damaged either.
func (f *file) removeSeries(b *block) {
	f.series--
	f.header[seriesWord].Store(uint64(f.series))
	f.word(b.slot.at).Store(0) // the marker, so that no reader sees some of the values cleared
	clear(f.data[b.slot.at:][:b.slot.size])
	f.freeSlots[b.slot.size] = append(f.freeSlots[b.slot.size], b.slot)
}

// allocate returns a slot of at least size bytes, which are 0.
func (f *file) allocate(size int) (slot, error) {
	size = (size + slotAlignment - 1) / slotAlignment * slotAlignment
	if free := f.freeSlots[size]; len(free) > 0 {
		f.freeSlots[size] = free[:len(free)-1]
		return free[len(free)-1], nil
	}
	if err := f.reserve(f.used + size); err != nil {
		return slot{}, err
	}
	s := slot{f.used, size}
	f.used += size
	return s, nil
}

// writeRecord returns the words of a new record, which are 0.
func (f *file) writeRecord(at int, text []byte, words int) []atomic.Uint64 {
	record, wordsAt := encodeRecord(text, words)
	copy(f.data[at:], record)
	return unsafe.Slice(f.word(at+wordsAt), words)
}

func (f *file) word(at int) *atomic.Uint64 { return (*atomic.Uint64)(unsafe.Pointer(&f.data[at])) }

// reserve makes the file at least size bytes long. It writes zeros, so that a full disk causes an
// error now. With a sparse file, it would cause SIGBUS in an increment.
func (f *file) reserve(size int) error {
	if size > maxFileBytes {
		return fmt.Errorf("%s has reached its limit of %d MiB: use fewer label values", f.path, maxFileBytes>>20)
	}
	for f.reserved < size {
		if _, err := f.fd.WriteAt(make([]byte, reserveBytes), int64(f.reserved)); err != nil {
			return err
		}
		f.reserved += reserveBytes
	}
	return nil
}

// check returns an error if the next process would not find the file.
func (f *file) check() error {
	if _, err := os.Stat(f.path); errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("%s was deleted", f.path)
	}
	return nil
}

// unlock ends this process's ownership of the file. Its blocks remain usable.
func (f *file) unlock() {
	unlock(f.fd) // closing is not enough, because the mapping holds the lock too
	f.fd.Close()
}

// remove deletes the file. If that fails, the file is taken over like any other.
func (f *file) remove() {
	_ = os.Remove(f.path)
	f.unlock()
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// layout returns the positions of a record's words and of its checksum.
func layout(textBytes, words int64) (wordsAt, checksumAt int64) {
	wordsAt = int64(preambleBytes) + (textBytes+wordBytes-1)/wordBytes*wordBytes
	return wordsAt, wordsAt + words*wordBytes
}

func recordBytes(textBytes, words int) int {
	_, checksumAt := layout(int64(textBytes), int64(words))
	return int(checksumAt) + wordBytes
}

// encodeRecord returns a record whose words are 0, and their position.
func encodeRecord(text []byte, words int) ([]byte, int) {
	wordsAt, checksumAt := layout(int64(len(text)), int64(words))
	record := make([]byte, checksumAt+wordBytes)
	copy(record, marker)
	binary.NativeEndian.PutUint32(record[len(marker):], uint32(len(text)))
	binary.NativeEndian.PutUint32(record[len(marker)+4:], uint32(words))
	copy(record[preambleBytes:], text)
	binary.NativeEndian.PutUint64(record[checksumAt:], uint64(crc32.Checksum(record[:wordsAt], castagnoli)))
	return record, int(wordsAt)
}

// decodeRecord decodes the text of the record at the start of data into v. It returns a copy of the
// record's words, and its size. The size is 0 if there is no intact record.
func decodeRecord(data []byte, v any) (words []atomic.Uint64, size int) {
	if len(data) < preambleBytes || string(data[:len(marker)]) != marker {
		return nil, 0
	}
	textBytes := int64(binary.NativeEndian.Uint32(data[len(marker):]))
	wordCount := int64(binary.NativeEndian.Uint32(data[len(marker)+4:]))
	wordsAt, checksumAt := layout(textBytes, wordCount)
	if checksumAt+wordBytes > int64(len(data)) ||
		binary.NativeEndian.Uint64(data[checksumAt:]) != uint64(crc32.Checksum(data[:wordsAt], castagnoli)) ||
		json.Unmarshal(data[preambleBytes:][:textBytes], v) != nil {
		return nil, 0
	}
	words = make([]atomic.Uint64, wordCount)
	for i := range words {
		words[i].Store(binary.NativeEndian.Uint64(data[int(wordsAt)+i*wordBytes:]))
	}
	return words, int(checksumAt) + wordBytes
}

// fileContents is what can be read of a file.
type fileContents struct {
	identity
	time    int64   // when the process was last known to run, in Unix nanoseconds
	pending []point // the intact series whose values Quipu has not acknowledged
	used    int     // the end of the last intact record
	damage  error   // not nil if something was skipped
	// hasOffered is true if point.offered is reliable. See takeover.go.
	hasOffered bool
}

// decodeFile reads as much of a file as is intact. It fails only for a file of another version.
func decodeFile(data []byte) (*fileContents, error) {
	c := new(fileContents)
	header, size := decodeRecord(data, &c.identity)
	if size > 0 && c.Version != formatVersion {
		return nil, fmt.Errorf("its format has version %d, not %d: run the release that wrote it, or delete it",
			c.Version, formatVersion)
	}
	if len(header) != identityWords {
		return &fileContents{damage: errors.New("its first record is damaged, so none of it can be used")}, nil
	}
	c.used, c.time = size, int64(header[timeWord].Load())
	c.hasOffered = c.Boot != "" && c.Boot == stream.BootID()
	var intact uint64
	for at := size; at < len(data); at += max(size, wordBytes) {
		var d description
		var b block
		if b.words, size = decodeRecord(data[at:], &d); size == 0 || len(b.words) != blockWords(&d) {
			continue
		}
		v := b.load()
		if !v.canFollow(zeroValues(&d), d.Kind) {
			continue
		}
		p := point{description: &d, values: v}
		offeredSize := p.decodeOffered(data, at+size)
		c.hasOffered = c.hasOffered && offeredSize > 0
		size += offeredSize
		c.used, c.time = at+size, max(c.time, d.Start)
		intact++
		if !b.hasAcknowledged(v) {
			c.pending = append(c.pending, p)
		}
	}
	if written := header[seriesWord].Load(); intact < written {
		c.damage = fmt.Errorf("only %d of its %d series are intact", intact, written)
		c.hasOffered = false
	}
	return c, nil
}

// decodeOffered decodes the second record of a slot, and returns its size. That is 0 if it is missing or damaged.
func (p *point) decodeOffered(data []byte, at int) (size int) {
	var text json.RawMessage
	words, size := decodeRecord(data[at:], &text)
	if string(text) != offeredText || len(words) != blockWords(p.description)-sumWord {
		return 0
	}
	p.offered = loadValues(words)
	if !p.offered.canFollow(zeroValues(p.description), p.Kind) || !p.canFollow(p.offered, p.Kind) {
		return 0
	}
	wordsAt, _ := layout(int64(len(text)), int64(len(words)))
	p.offeredAt = int64(at) + wordsAt
	return size
}
