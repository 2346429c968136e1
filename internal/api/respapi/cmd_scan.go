package respapi

import (
	"math/bits"
	"slices"
	"strconv"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/api/respapi/cursor"
	"github.com/quipudb/quipu/internal/store"
)

// This file implements the barrier commands that count or list keys, set members and hash fields. See the
// command type for the contract of run functions.

const (
	maxPageSize      = 1000 // names fetched from the store at a time
	defaultScanCount = 10   // as in Redis
)

// runDBSize counts the keys of the selected tenant.
func runDBSize(s *session, _ [][]byte) string {
	ctx, cancel := s.server.readContext()
	defer cancel()
	n, err := s.reader().Size(ctx, s.tenant)
	if err != nil {
		return codeText(readErrorCode(err))
	}
	s.out.int(n)
	return ""
}

func runRandomKey(s *session, _ [][]byte) string {
	ctx, cancel := s.server.readContext()
	defer cancel()
	name, ok, err := s.reader().Random(ctx, s.tenant)
	switch {
	case err != nil:
		return codeText(readErrorCode(err))
	case ok:
		s.out.bulk(name)
	default:
		s.out.null()
	}
	return ""
}

// fetchPage reads one page of a listing, which the caller will match against pattern. Each page gets a new deadline.
func (s *session) fetchPage(req store.ListRequest, pattern string) (store.ListPage, error) {
	if s.evaluation != nil {
		return s.evaluation.list(req, pattern)
	}
	ctx, cancel := s.server.readContext()
	defer cancel()
	return s.reader().List(ctx, req)
}

// maxListEntries limits the size of a reply that lists keys, members or fields.
const maxListEntries = 1_000_000

// listFormat selects the parts of each entry that a listing contains.
type listFormat uint8

const (
	listNames  listFormat = 1 << iota // keys, members or fields
	listValues                        // the values of fields
)

// width returns the number of reply elements for each entry.
func (f listFormat) width() int { return bits.OnesCount8(uint8(f)) }

// writeFlatHeader starts an array for n entries.
func (f listFormat) writeFlatHeader(w *writer, n int) { w.array(n * f.width()) }

func (f listFormat) writeEntries(w *writer, entries []store.ListEntry) {
	for i := range entries {
		e := &entries[i]
		if f&listNames != 0 {
			w.bulk(e.Name)
		}
		if f&listValues != 0 {
			w.bulkDecimal(quipu.Decimal{Whole: e.Value, Fraction: e.Fraction})
		}
	}
}

func runKeys(s *session, args [][]byte) string {
	pattern := unsafeString(args[1])
	return s.writeMatches(store.ListRequest{Prefix: literalPrefix(pattern)}, pattern, listNames, (*writer).array)
}

var (
	runSMembers = runList(quipu.KindItems, listNames, (*writer).set)
	runSScan    = runScanKey(quipu.KindItems, listNames)
	runHGetAll  = runList(quipu.KindHash, listNames|listValues, (*writer).dict)
	runHKeys    = runList(quipu.KindHash, listNames, (*writer).array)
	runHVals    = runList(quipu.KindHash, listValues, (*writer).array)
	runHScan    = runScanKey(quipu.KindHash, listNames|listValues)
)

// runList implements a command such as SMEMBERS or HGETALL, which lists a whole key of the given kind.
// writeHeader starts the reply, given the number of entries.
func runList(kind quipu.NameKind, format listFormat, writeHeader func(*writer, int)) func(*session, [][]byte) string {
	return func(s *session, args [][]byte) string {
		req, errText := s.parseListedKey(args[1], kind)
		if errText != "" {
			return errText
		}
		return s.writeMatches(req, "*", format, writeHeader)
	}
}

// writeMatches writes a reply with all entries that match pattern. writeHeader starts the reply, given the number of entries.
func (s *session) writeMatches(req store.ListRequest, pattern string, format listFormat, writeHeader func(*writer, int)) string {
	req.Tenant, req.Limit = s.tenant, maxPageSize
	fetchBytes := pageBytes(req.Limit) + len(req.Prefix)
	if err := s.growReply(0, fetchBytes); err != nil {
		return memoryErrorText(err)
	}
	start, count := len(s.out.buf), 0
	for more := true; more; {
		page, err := s.fetchPage(req, pattern)
		if err != nil {
			return codeText(readErrorCode(err))
		}
		entries, size := matchEntries(page, pattern, format)
		if count += len(entries); count > maxListEntries {
			return "ERR the reply would exceed 1000000 entries; use SCAN, SSCAN or HSCAN"
		}
		if err := s.growReply(size, fetchBytes); err != nil {
			return memoryErrorText(err)
		}
		format.writeEntries(&s.out, entries)
		more, req.After = page.More, page.After
	}
	// The count is known only now, so move the header in front of the entries.
	end := len(s.out.buf)
	writeHeader(&s.out, count)
	header := slices.Clone(s.out.buf[end:])
	s.out.buf = slices.Insert(s.out.buf[:end], start, header...)
	return ""
}

// matchEntries returns the entries in page that match pattern, and an upper bound on the size of a reply that
// lists them. It overwrites page.Entries.
func matchEntries(page store.ListPage, pattern string, format listFormat) (entries []store.ListEntry, replyBytes int) {
	entries = slices.DeleteFunc(page.Entries, func(e store.ListEntry) bool { return !matchGlob(pattern, e.Name) })
	replyBytes = 64 // the header and a cursor
	for i := range entries {
		replyBytes += len("$512\r\n\r\n") + len(entries[i].Name)
	}
	if format&listValues != 0 {
		replyBytes += len(entries) * (len("$39\r\n-9223372036854775808.\r\n") + quipu.DecimalPlaces)
	}
	return entries, replyBytes
}

// parseListedKey validates a key and checks that it has the given kind or does not exist. It returns a request
// for the key's members or fields.
func (s *session) parseListedKey(b []byte, kind quipu.NameKind) (req store.ListRequest, errText string) {
	name, errText := parseKey(b)
	if errText != "" {
		return req, errText
	}
	ops := []quipu.Op{{Kind: quipu.KindStat, Tenant: s.tenant, Name: name}}
	results := make([]quipu.Result, 1)
	if s.evaluation != nil {
		s.evaluation.tx.Do(ops, false /* allOrNothing */, results)
	} else if err := s.server.read(s.reader(), ops, results); err != nil {
		return req, codeText(readErrorCode(err))
	}
	switch res := &results[0]; {
	case res.Code != quipu.CodeOK:
		return req, codeText(res.Code)
	case res.Existed && res.Kind != kind:
		return req, errWrongType
	}
	return store.ListRequest{Target: store.ListItems, Name: name, Kind: kind}, ""
}

func runScan(s *session, args [][]byte) string {
	return s.scan(args[1], args[2:], store.ListRequest{}, listNames)
}

// runScanKey implements SSCAN and HSCAN, which list a key of the given kind.
func runScanKey(kind quipu.NameKind, format listFormat) func(*session, [][]byte) string {
	return func(s *session, args [][]byte) string {
		req, errText := s.parseListedKey(args[1], kind)
		if errText != "" {
			return errText
		}
		return s.scan(args[2], args[3:], req, format)
	}
}

// scan implements SCAN, SSCAN and HSCAN.
func (s *session) scan(cursorArg []byte, options [][]byte, req store.ListRequest, format listFormat) string {
	cursorID, err := strconv.ParseUint(string(cursorArg), 10, 64)
	if err != nil {
		return "ERR invalid cursor"
	}

	pattern := "*"
	count := int64(defaultScanCount)
	unsupportedType := false
	for i := 0; i < len(options); i += 2 {
		option := lowerKeyword(options[i])
		if i+1 >= len(options) {
			return errSyntax
		}
		switch {
		case option == "match":
			pattern = unsafeString(options[i+1])
		case option == "count":
			var ok bool
			if count, ok = parseInt(options[i+1]); !ok {
				return errNotInteger
			}
			if count < 1 {
				return errSyntax
			}
		case option == "type" && req.Target == store.ListNames:
			unsupportedType = false // the last TYPE option wins
			switch lowerKeyword(options[i+1]) {
			case "string":
				req.Kind = quipu.KindCounter
			case "set":
				req.Kind = quipu.KindItems
			case "hash":
				req.Kind = quipu.KindHash
			default:
				unsupportedType = true
			}
		default:
			return errSyntax
		}
	}

	if s.evaluation != nil {
		// Like Redis for a small key, return all entries in the first page.
		if cursorID != 0 {
			return "ERR invalid cursor: it must be 0 in a script or a transaction"
		}
		s.writeScanHeader(0)
		return s.writeMatches(req, pattern, format, format.writeFlatHeader)
	}
	scan := cursor.Scan{Tenant: s.tenant, Set: req.Name}
	if cursorID != 0 {
		ctx, cancel := s.server.readContext()
		defer cancel()
		if req.After, err = s.server.cfg.Cursors.Resolve(ctx, scan, cursorID); err != nil {
			return "ERR invalid cursor: " + err.Error()
		}
	}
	if unsupportedType {
		// No key has this type, so reply with the final cursor and no keys.
		s.writeScanHeader(0)
		s.out.array(0)
		return ""
	}

	req.Tenant = s.tenant
	req.Limit = int(min(count, maxPageSize))
	if err := s.growReply(0, 2*pageBytes(req.Limit)); err != nil { // the page and the reply
		return memoryErrorText(err)
	}
	page, err := s.fetchPage(req, pattern)
	if err != nil {
		return codeText(readErrorCode(err))
	}

	next := uint64(0) // cursor 0 ends the scan
	if page.More {
		next = s.server.cfg.Cursors.Issue(scan, page.After)
	}
	matches, _ := matchEntries(page, pattern, format)
	s.writeScanHeader(next)
	format.writeFlatHeader(&s.out, len(matches))
	format.writeEntries(&s.out, matches)
	return ""
}

// writeScanHeader starts the reply for one page. An array of entries must follow.
func (s *session) writeScanHeader(next uint64) {
	s.out.array(2)
	s.out.bulk(strconv.FormatUint(next, 10))
}
