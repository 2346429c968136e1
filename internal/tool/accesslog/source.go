package accesslog

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"strconv"
	"strings"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
)

// A log is identified only by its content, because names, inodes and compression all change. The server
// stores a source for each log:
//
//	source/<id>/offset  counter   number of normalized bytes that were imported
//	source/<id>/check   counter   checksum of those bytes
//	source/<id>/marks   item set  checksums up to each line of the head, and up to some later lines
//
// The ID is the checksum up to the first line that is not a comment. If that source's head differs from the
// log at line n, the source belongs to another log, and the next candidate ID is the checksum up to line n.
// Marks never change, so every copy of a log visits the same candidates and arrives at the same source.
//
// A log that matches a source as far as both go is taken to be the same log. If two logs start alike, the
// one that is first to be imported past the common lines keeps the source. The other then differs from it
// and is counted from its start, so the common lines count twice in total, as they should.
//
// A difference after the head is more likely a damaged or edited copy than another log. Counting it from
// the start would double the counts, so it is an error.

// A log's head consists of its first lines, excluding comments. It ends after headLines distinct lines,
// because repeated lines such as health checks do not distinguish logs, or after maxHeadLines in total.
const (
	headLines    = 60
	maxHeadLines = 1000
)

// ErrSourceMismatch means that a log starts like a source, or was given its name, but differs from it.
var ErrSourceMismatch = errors.New("the log differs from the one previously imported")

// source is the stored state of one log.
type source struct {
	id       string
	offset   int64
	sum      uint64
	revision uint64 // of the offset counter, or 0 if it does not exist
	// marks maps the index of a line to its mark. The head's marks have no gaps.
	marks map[int64]string
}

func (s *source) name(suffix string) string { return "source/" + s.id + "/" + suffix }

// markLen is the length of a mark, which encodes 48 bits of a checksum.
const markLen = 8

// marksPerItem keeps an item within the length limit.
const marksPerItem = 60

func markOf(sum uint64) string {
	return base64.RawURLEncoding.EncodeToString(binary.LittleEndian.AppendUint64(nil, sum)[:6])
}

// isMarked reports whether the line with this index, which is after the head, gets a mark. There are four
// marks for each doubling of the log. They verify a copy that ends before the source's offset.
func isMarked(index int64) bool {
	return bits.Len64(uint64(index))-bits.TrailingZeros64(uint64(index)) <= 3
}

// loadSource reads a source. It reads the marks last, so they cover at least the lines before the offset.
func loadSource(ctx context.Context, c *client.Client, id string) (*source, error) {
	s := &source{id: id, marks: make(map[int64]string)}
	if c == nil {
		return s, nil
	}
	results, err := c.Atomic(ctx, []client.Op{
		{Kind: client.KindGet, Name: s.name("offset")},
		{Kind: client.KindGet, Name: s.name("check")},
	})
	if err != nil {
		return nil, fmt.Errorf("read import position: %w", err)
	}
	if !results[0].Existed {
		return s, nil
	}
	s.offset, s.revision, s.sum = results[0].Value.Floor(), results[0].Revision, uint64(results[1].Value.Floor())
	if s.offset < 0 {
		return nil, fmt.Errorf("%w: counter %s is negative (%d)", ErrSourceMismatch, s.name("offset"), s.offset)
	}
	for item, err := range c.Items(ctx, s.name("marks"), "") {
		if err != nil {
			return nil, fmt.Errorf("read import position: %w", err)
		}
		s.addMarks(item)
	}
	return s, nil
}

// addMarks decodes an item, "INDEX:MARKS", which holds the marks of consecutive lines.
func (s *source) addMarks(item string) {
	first, marks, _ := strings.Cut(item, ":")
	for index, _ := strconv.ParseInt(first, 10, 64); len(marks) >= markLen; index++ {
		s.marks[index], marks = marks[:markLen], marks[markLen:]
	}
}

// newMarks returns the items to store with a batch of records.
func (s *source) newMarks(head, batch []record) (items []string) {
	unmarked := slices.DeleteFunc(slices.Clone(head), func(r record) bool {
		return !r.terminated || r.index > batch[len(batch)-1].index || s.marks[r.index] != ""
	})
	for chunk := range slices.Chunk(unmarked, marksPerItem) { // consecutive lines, because marks have no gaps
		item := fmt.Sprintf("%d:", chunk[0].index)
		for i := range chunk {
			item += markOf(chunk[i].sum)
		}
		items = append(items, item)
	}
	for i := range batch {
		if r := &batch[i]; !r.inHead && r.terminated && isMarked(r.index) {
			items = append(items, fmt.Sprintf("%d:%s", r.index, markOf(r.sum)))
		}
	}
	return items
}

// covers reports whether the line was imported. That includes a line that has grown since it was counted.
func (s *source) covers(r *record) bool { return r.start < s.offset }

// endsAt reports whether the imported bytes end within the line and match the log.
func (s *source) endsAt(r *record) bool {
	return s.covers(r) && s.offset <= r.end() && extendSum(r.prevSum, r.text[:s.offset-r.start-1]) == s.sum
}

// firstDifference returns the index of the first line of head that differs from the source, or -1.
func (s *source) firstDifference(head []record) int {
	var end int64 // of the previous line
	for i := range head {
		r := &head[i]
		mark, ok := s.marks[r.index]
		if !ok {
			// The source has at most one more line, which had no newline when it was counted.
			if s.offset > end && !s.endsAt(r) {
				return i
			}
			break
		}
		if mark != markOf(r.sum) {
			return i
		}
		end = r.end()
	}
	return -1
}

// findSource returns the source of the log that starts with head. If name is not empty, it is the only
// candidate. findSource returns nil if the result depends on a line that may be incomplete.
func findSource(ctx context.Context, c *client.Client, name string, head []record) (*source, error) {
	for i := 0; i < len(head) && !head[i].tentative; {
		id := name
		if id == "" {
			id = fmt.Sprintf("%016x", head[i].sum)
		}
		s, err := loadSource(ctx, c, id)
		if err != nil {
			return nil, err
		}
		differs := s.firstDifference(head)
		if differs < 0 {
			return s, nil
		}
		if differs <= i || name != "" && !head[differs].tentative {
			return nil, s.mismatch(&head[differs])
		}
		i = differs
	}
	return nil, nil
}

func (s *source) mismatch(r *record) error {
	return fmt.Errorf("%w as source %s, at or before line %d", ErrSourceMismatch, s.id, r.number)
}

// advance returns the operations that move the position to the end of a record. The first is the
// compare-and-swap.
func (s *source) advance(last *record, marks []string) []client.Op {
	ops := []client.Op{
		{Kind: client.KindSet, Name: s.name("offset"), Value: quipu.Int(last.end()), IfRevision: new(s.revision)},
		{Kind: client.KindSet, Name: s.name("check"), Value: quipu.Int(int64(last.sum))},
	}
	for _, item := range marks {
		ops = append(ops, client.Op{Kind: client.KindAddItem, Name: s.name("marks"), Member: item})
	}
	return ops
}
