package accesslog

import (
	"errors"
	"io"
	"slices"
	"strings"
	"time"
)

// A window is full if it has this many lines or bytes that are not counted yet. It can exceed the limits
// by one read. It also holds enough lines to recognize a run of malformed lines, however long they are.
const (
	maxWindowLines = 32 << 10
	maxWindowBytes = 4 << 20
)

type recordKind uint8

const (
	kindUnknown   recordKind = iota // not parsed yet
	kindRequest                     // an access log entry
	kindIgnored                     // a fragment of a later record, or an empty message
	kindMessage                     // a known kind of line that is not a request
	kindMalformed                   // anything else
)

// record is a line that is not a comment.
type record struct {
	line
	index  int64 // number of records before this one
	inHead bool
	// tentative marks an unterminated line that is safe to count, but must not identify the log. The
	// line may still grow, which would change the source ID.
	tentative bool
	kind      recordKind
	message   message
	request   request
}

// window reads a log, and holds its records until they are counted. It never seeks, so files and pipes
// behave alike.
type window struct {
	scanner   scanner
	unwrapper unwrapper
	parser    *parser

	records  []record
	next     int      // records[next:] are not counted yet
	head     []record // copies of the first records, which identify the log
	distinct int      // number of distinct terminated lines in the head
	count    int64    // number of terminated records so far

	atEOF     bool // the last read reached the current end of the log
	truncated bool // the file was truncated, so the log has ended
	// finishedAt is the size at which the log is not expected to grow any more.
	finishedAt    int64
	canGrow       bool
	forceLastLine bool // see Config.LastLine
	// Whether requests were seen on a container's standard error, and anywhere else.
	requestsOnStderr, requestsOnStdout bool
}

func (w *window) pending() []record { return w.records[w.next:] }

// isFinished reports whether the log's current end is expected to be final.
func (w *window) isFinished() bool { return !w.canGrow || w.scanner.bytesRead == w.finishedAt }

func (w *window) isFull() bool {
	p := w.pending()
	return len(p) >= maxWindowLines || len(p) > maxMalformedRun && p[len(p)-1].end()-p[0].start >= maxWindowBytes
}

// canRewind reports whether the window still holds the log's first record.
func (w *window) canRewind() bool {
	return w.count == 0 || len(w.records) > 0 && w.records[0].index == 0
}

// fill reads until the window is full, the log ends, or pollInterval has passed.
func (w *window) fill() error {
	// An unterminated line is read again, because it may have grown.
	w.records, w.head = withoutUnterminated(w.records), withoutUnterminated(w.head)
	w.next = min(w.next, len(w.records))
	// Within the head, the log can still turn out to be a new source, which is counted from its start.
	if w.next > 0 && !w.records[w.next-1].inHead {
		w.records, w.next = slices.Delete(w.records, 0, w.next), 0
	}

	w.atEOF = w.truncated
	for start := time.Now(); !w.atEOF && !w.isFull() && time.Since(start) < pollInterval; {
		switch err := w.scanner.scan(w.addLine); {
		case errors.Is(err, errTruncated):
			w.atEOF, w.truncated = true, true
		case errors.Is(err, io.EOF):
			w.atEOF = true
		case err != nil:
			return err
		}
	}
	if w.atEOF {
		w.addUnterminated()
	}
	return nil
}

func withoutUnterminated(records []record) []record {
	if n := len(records); n > 0 && !records[n-1].terminated {
		return records[:n-1]
	}
	return records
}

func (w *window) addLine(l line) {
	if l.isComment() {
		w.unwrapper.readComment(l.text)
		return
	}
	w.add(record{line: l, index: w.count, message: w.unwrapper.unwrap(&l)})
	w.count++
}

func (w *window) add(r record) {
	r.inHead = w.distinct < headLines && r.index < maxHeadLines
	w.records = append(w.records, r)
	if !r.inHead {
		return
	}
	if r.terminated && !slices.ContainsFunc(w.head, func(h record) bool { return h.text == r.text }) {
		w.distinct++
	}
	added := &w.records[len(w.records)-1]
	w.parse(added)
	w.head = append(w.head, *added)
}

// addUnterminated adds a last line that has no newline, if it is a request and more text would not change
// its counts. Any other line is left for a later import, which may find it complete.
func (w *window) addUnterminated() {
	l, ok := w.scanner.unterminated()
	if !ok || l.isComment() {
		return
	}
	r := record{line: l, index: w.count, message: w.unwrapper.unwrap(&l)}
	if w.parse(&r); r.kind != kindRequest {
		return
	}
	if !w.forceLastLine {
		if w.looksCut(&r) || r.request.openEnded && !w.isFinished() {
			return
		}
		isClosed := strings.HasSuffix(l.text, `"`) || strings.HasSuffix(l.text, "}")
		r.tentative = !w.isFinished() || r.index > 0 && !isClosed
	}
	w.add(r)
}

// looksCut reports whether a line ends within a quoted field, or has fewer quoted fields than all requests
// in the head. Even a finished log can end this way, if it is a copy of a log that was being written.
func (w *window) looksCut(r *record) bool {
	if strings.HasSuffix(r.text, "}") && parseJSONObject(r.message.text) != nil {
		return false
	}
	countQuotes := func(r *record) int {
		text := strings.ReplaceAll(r.message.text, `\\`, "")
		return strings.Count(text, `"`) - strings.Count(text, `\"`)
	}
	quotes, fewer := countQuotes(r), false
	for i := range w.head {
		if h := &w.head[i]; h.kind == kindRequest {
			if fewer = quotes < countQuotes(h); !fewer {
				break
			}
		}
	}
	return fewer || quotes%2 == 1
}

// parse sets the kind of a record. Records are parsed on demand, so that skipping imported lines is fast.
func (w *window) parse(r *record) {
	switch m := &r.message; {
	case r.kind != kindUnknown:
	case m.fragment || m.text == "":
		r.kind = kindIgnored
	case len(m.text) > maxLineBytes:
		r.kind = kindMalformed
	case w.parser.parse(m, &r.request):
		r.kind = kindRequest
		w.requestsOnStderr = w.requestsOnStderr || m.stderr
		w.requestsOnStdout = w.requestsOnStdout || !m.stderr
	case serverMessages.MatchString(m.text):
		r.kind = kindMessage
	default:
		r.kind = kindMalformed
	}
}

// isUnexpected reports whether a parsed record is evidence of a wrong format. A container's standard error
// can hold anything, unless the container logs its requests there.
func (w *window) isUnexpected(r *record) bool {
	return r.kind == kindMalformed && (!r.message.stderr || w.requestsOnStderr || !w.requestsOnStdout)
}
