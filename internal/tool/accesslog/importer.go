package accesslog

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
)

const (
	// maxBatchBytes limits how much of the access log one atomic batch covers. maxBatchOps and
	// maxBatchTextBytes limit its operations, so that they fit in one Raft log entry.
	maxBatchBytes     = 4 << 20
	maxBatchOps       = 8_000
	maxBatchTextBytes = 1 << 20
	// maxOpsPerLine is an upper bound on the operations that one line adds to a batch.
	maxOpsPerLine = 8
)

// ErrSourceMismatch means that a log's content does not match the position stored for its source.
var ErrSourceMismatch = errors.New("the log differs from the one previously imported under this source")

// Config configures an Importer. Client and Parser are required.
type Config struct {
	// Client determines the server and tenant. It need not send request IDs, because the precondition
	// on the position already makes retries safe.
	Client *client.Client
	Parser Parser
	// Source identifies the log. It defaults to a hash of the first line, and is required for a
	// stream.
	Source string
	// MaxPaths limits the number of paths with their own counter. Zero means 1,000.
	MaxPaths int
	// LastLine counts a final line that has no newline. The log must not grow afterwards.
	LastLine bool
	// OnBatch, if not nil, is called after each batch with the running totals and the new offset.
	OnBatch func(total Totals, offset int64)
	// OnUnparsed, if not nil, is called for each malformed line after its batch is applied. The line
	// is valid only during the call.
	OnUnparsed func(line []byte)
}

// Importer counts the lines of one log. It is not safe for concurrent use, but any number of
// importers, in any processes, may import the same log concurrently.
//
// The position is stored in two counters: source/<id>/offset is the number of bytes imported, and
// source/<id>/check is a checksum of the last imported line. Each atomic batch advances the position
// with a compare-and-swap and adds the counts of the lines it covers, so exactly one batch counts each
// line. If the compare-and-swap fails, the importer reloads the position and continues from there.
type Importer struct {
	cfg      Config
	log      io.ReaderAt
	isStream bool // a stream cannot seek back far, and cannot be truncated
	// readLines is like log.ReadAt, but may return early once it has a complete line.
	readLines func(p []byte, offset int64) (int, error)
	source    string

	// The position and path counters, cached from the server.
	offset      int64
	checksum    int64  // checksum of the line that ends at offset
	revision    uint64 // revision of the offset counter, or 0 if it does not exist
	paths       map[string]struct{}
	loaded      bool // the cached state is valid
	everMatched bool // the log has matched the stored position at least once

	pending *batch // the last batch, if its outcome is unknown
	total   Totals
	buffer  []byte
	ops     []quipu.Op
}

// batch holds the counts for a range of lines, and the position after them.
type batch struct {
	*tally
	end           int64
	checksum      int64
	unparsedLines [][]byte // slices of the importer's buffer
}

// NewFile returns an importer of a log that can be read at any offset.
func NewFile(cfg Config, log io.ReaderAt) *Importer {
	return newImporter(cfg, log, log.ReadAt)
}

// NewStream returns an importer for a log that cannot seek. The stream must start at the beginning of
// the log, and lines that were already imported are skipped. cfg.Source is required.
func NewStream(cfg Config, r io.Reader) (*Importer, error) {
	if cfg.Source == "" {
		return nil, errors.New("a stream requires a source name")
	}
	s := newStream(r, maxBatchBytes)
	im := newImporter(cfg, s, s.readLines)
	im.isStream = true
	return im, nil
}

func newImporter(cfg Config, log io.ReaderAt, readLines func([]byte, int64) (int, error)) *Importer {
	if cfg.MaxPaths <= 0 {
		cfg.MaxPaths = 1000
	}
	return &Importer{cfg: cfg, log: log, readLines: readLines, source: cfg.Source, buffer: make([]byte, maxBatchBytes)}
}

// Total returns the totals of the lines that this importer, rather than any other, has counted.
func (im *Importer) Total() Totals { return im.total }

// Source returns the source ID. A derived ID is empty until the log's first line is complete.
func (im *Importer) Source() string { return im.source }

// Offset returns the number of bytes of the log that have been imported.
func (im *Importer) Offset() int64 { return im.offset }

// Run imports until it reaches the end of the log or ctx is done. It may be called again after the log
// has grown, or after a retryable error.
func (im *Importer) Run(ctx context.Context) error {
	for {
		if more, err := im.next(ctx); err != nil || !more {
			return err
		}
	}
}

// next loads the position if necessary and imports one batch. It returns false at the end of the log.
func (im *Importer) next(ctx context.Context) (more bool, err error) {
	if !im.loaded {
		if ok, err := im.loadPosition(ctx); err != nil || !ok {
			return false, err
		}
	}
	more, err = im.importBatch(ctx)
	if err == nil {
		return more, nil
	}
	im.loaded = false
	if ctx.Err() == nil && (errors.Is(err, quipu.ErrPrecondition) || errors.Is(err, quipu.ErrUnknown)) {
		return true, nil // the position has or may have changed, so reload it and continue
	}
	return false, err
}

// loadPosition reads the position and the existing path counters from the server. It returns false if
// the source ID cannot be derived yet, because the log's first line is incomplete.
func (im *Importer) loadPosition(ctx context.Context) (ok bool, err error) {
	if im.source == "" {
		if im.source, ok, err = sourceID(im.log, im.cfg.LastLine); err != nil || !ok {
			return false, err
		}
	}
	if err := quipu.ValidateName(im.offsetName()); err != nil {
		return false, fmt.Errorf("invalid source name: %w", err)
	}

	results, err := im.cfg.Client.Atomic(ctx, []quipu.Op{
		{Kind: quipu.KindGet, Name: im.offsetName()},
		{Kind: quipu.KindGet, Name: im.checksumName()},
	})
	if err != nil {
		return false, fmt.Errorf("read import position: %w", err)
	}
	offset, checksum := results[0], results[1]
	im.offset = offset.Value
	im.checksum = checksum.Value
	im.revision = 0
	if offset.Existed {
		im.revision = offset.Revision
	}
	if err := im.verify(); err != nil {
		return false, err
	}

	// If the stored position is the end of the batch whose outcome was unknown, treat it as applied.
	if b := im.pending; b != nil && b.end == im.offset && b.checksum == im.checksum {
		im.reportApplied(b)
	}
	im.pending = nil

	im.paths = make(map[string]struct{})
	for counter, err := range im.cfg.Client.Counters(ctx, pathPrefix) {
		if err != nil {
			return false, fmt.Errorf("list path counters: %w", err)
		}
		if counter.Name != pathOther {
			im.paths[counter.Name] = struct{}{}
		}
	}
	im.loaded, im.everMatched = true, true
	return true, nil
}

// verify returns ErrSourceMismatch unless the log matches the source ID and the position.
func (im *Importer) verify() error {
	if same, err := im.sameFirstLine(); err != nil {
		return err
	} else if !same {
		return fmt.Errorf("%w (%s): its first line differs", ErrSourceMismatch, im.source)
	}
	if im.offset == 0 {
		return nil
	}
	if im.offset < 0 {
		return fmt.Errorf("%w: counter %s is negative (%d)", ErrSourceMismatch, im.offsetName(), im.offset)
	}
	checksum, err := checksumBefore(im.log, im.offset)
	switch {
	case errors.Is(err, errNotLineEnd):
		return fmt.Errorf("%w (%s): imported up to byte %d, but %w", ErrSourceMismatch, im.source, im.offset, err)
	case err != nil:
		return err
	case checksum != im.checksum:
		return fmt.Errorf("%w (%s): the line before byte %d differs", ErrSourceMismatch, im.source, im.offset)
	}
	return nil
}

// sameFirstLine reports whether the log's first line still hashes to the source ID. It returns true if
// the ID was not derived from the first line.
func (im *Importer) sameFirstLine() (bool, error) {
	if im.cfg.Source != "" || im.source == "" {
		return true, nil
	}
	id, ok, err := sourceID(im.log, im.cfg.LastLine)
	return ok && id == im.source, err
}

// wasTruncated reports whether an ErrSourceMismatch arose because the log was truncated in place after
// this importer opened it, rather than because it never matched.
func (im *Importer) wasTruncated() bool {
	same, err := im.sameFirstLine()
	return im.everMatched || err == nil && !same
}

func (im *Importer) offsetName() string   { return "source/" + im.source + "/offset" }
func (im *Importer) checksumName() string { return "source/" + im.source + "/check" }

// importBatch reads and commits one batch. It returns false at the end of the log.
func (im *Importer) importBatch(ctx context.Context) (more bool, err error) {
	n, err := im.readLines(im.buffer, im.offset)
	atEOF := errors.Is(err, io.EOF)
	if err != nil && !atEOF {
		return false, err
	}
	b, err := im.buildBatch(im.buffer[:n], atEOF)
	if err != nil || b == nil {
		return false, err
	}
	if !im.isStream {
		// The file may have been truncated and then grown past the offset before the read. The batch
		// would then come from the middle of a new log, whose first lines would be skipped.
		if err := im.verify(); err != nil {
			return false, err
		}
	}

	results, err := im.cfg.Client.Atomic(ctx, im.opsOf(b))
	if err != nil {
		if errors.Is(err, quipu.ErrUnknown) {
			im.pending = b
		}
		return false, err
	}
	im.offset, im.checksum = b.end, b.checksum
	im.revision = results[0].Revision // of the offset counter
	im.reportApplied(b)
	return true, ctx.Err()
}

// opsOf returns the batch's operations. The first is the compare-and-swap on the offset.
func (im *Importer) opsOf(b *batch) []quipu.Op {
	opts := &quipu.Options{If: quipu.Precondition{Kind: quipu.IfRevision, Revision: im.revision}}
	if im.revision == 0 {
		opts.If = quipu.Precondition{Kind: quipu.IfAbsent}
	}
	im.ops = append(im.ops[:0],
		quipu.Op{Kind: quipu.KindSet, Name: im.offsetName(), Value: b.end, Options: opts},
		quipu.Op{Kind: quipu.KindSet, Name: im.checksumName(), Value: b.checksum})
	im.ops = b.appendTo(im.ops)
	return im.ops
}

// reportApplied adds an applied batch to the totals and invokes the callbacks.
func (im *Importer) reportApplied(b *batch) {
	im.total.add(b.totals)
	if im.cfg.OnUnparsed != nil {
		for _, line := range b.unparsedLines {
			im.cfg.OnUnparsed(line)
		}
	}
	if im.cfg.OnBatch != nil {
		im.cfg.OnBatch(im.total, b.end)
	}
}

// buildBatch tallies as many complete lines of data as fit in one batch. data starts at im.offset.
// buildBatch returns nil if there is no complete line.
func (im *Importer) buildBatch(data []byte, atEOF bool) (*batch, error) {
	b := &batch{tally: newTally(im.paths, im.cfg.MaxPaths)}
	rest := data
	var lastLine []byte
	tenantLen := len(im.cfg.Client.Tenant()) // every operation repeats the tenant name
	hasCapacity := func() bool {
		return b.numOps() <= maxBatchOps-maxOpsPerLine && b.textBytes+b.numOps()*tenantLen <= maxBatchTextBytes
	}
	for len(rest) > 0 && hasCapacity() {
		line, after, hasNewline := bytes.Cut(rest, []byte{'\n'})
		if !hasNewline && !(atEOF && im.cfg.LastLine) {
			break
		}
		if r, ok := im.cfg.Parser.Parse(line); ok {
			b.addRequest(r)
		} else {
			b.addUnparsed()
			b.unparsedLines = append(b.unparsedLines, line)
		}
		lastLine = line
		rest = after
	}

	switch {
	case len(rest) < len(data): // at least one line was consumed
		b.end = im.offset + int64(len(data)-len(rest))
		b.checksum = lineChecksum(lastLine)
		return b, nil
	case len(data) < maxBatchBytes: // the next line is still incomplete
		return nil, nil
	default: // one line fills the whole buffer
		return im.skipLongLine(b)
	}
}

// skipLongLine finds the end of a line longer than maxBatchBytes and counts it as malformed.
func (im *Importer) skipLongLine(b *batch) (*batch, error) {
	end := im.offset
	for {
		n, err := im.readLines(im.buffer, end)
		if i := bytes.IndexByte(im.buffer[:n], '\n'); i >= 0 {
			end += int64(i) + 1
			break
		}
		end += int64(n)
		if err == nil {
			continue
		}
		if !errors.Is(err, io.EOF) {
			return nil, err
		}
		if !im.cfg.LastLine {
			return nil, nil // the line is still incomplete
		}
		if n == 0 {
			break
		}
	}

	checksum, err := checksumBefore(im.log, end)
	if err != nil {
		return nil, err
	}
	b.addUnparsed()
	b.unparsedLines = append(b.unparsedLines, []byte("(a line of more than 4 MiB)"))
	b.end, b.checksum = end, checksum
	return b, nil
}
