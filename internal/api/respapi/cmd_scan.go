package respapi

import (
	"slices"
	"strconv"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/api/respapi/cursor"
	"github.com/quipudb/quipu/internal/store"
)

// This file implements the barrier commands that count or list keys and set members. See the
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

// fetchPage reads one page of a listing. Each page gets a new deadline.
func (s *session) fetchPage(req store.ListRequest) (store.ListPage, error) {
	ctx, cancel := s.server.readContext()
	defer cancel()
	return s.reader().List(ctx, req)
}

// maxListEntries limits the size of a KEYS or SMEMBERS reply.
const maxListEntries = 1_000_000

func runKeys(s *session, args [][]byte) string {
	pattern := unsafeString(args[1])
	return s.writeMatches(store.ListRequest{Prefix: literalPrefix(pattern)}, pattern, s.out.array)
}

func runSMembers(s *session, args [][]byte) string {
	name, errText := s.parseSetKey(args[1])
	if errText != "" {
		return errText
	}
	return s.writeMatches(store.ListRequest{Target: store.ListItems, Name: name}, "*", s.out.set)
}

// writeMatches writes a reply with all entries that match pattern. writeHeader starts the array or set.
func (s *session) writeMatches(req store.ListRequest, pattern string, writeHeader func(int)) string {
	req.Tenant, req.Limit = s.tenant, maxPageSize
	fetchBytes := pageBytes(req.Limit) + len(req.Prefix)
	if err := s.growReply(0, fetchBytes); err != nil {
		return memoryErrorText(err)
	}
	start, count := len(s.out.buf), 0
	for more := true; more; {
		page, err := s.fetchPage(req)
		if err != nil {
			return codeText(readErrorCode(err))
		}
		names, size := matchNames(page, pattern)
		if count += len(names); count > maxListEntries {
			return "ERR the reply would exceed 1000000 entries; use SCAN or SSCAN"
		}
		if err := s.growReply(size, fetchBytes); err != nil {
			return memoryErrorText(err)
		}
		for _, name := range names {
			s.out.bulk(name)
		}
		more, req.After = page.More, page.After
	}
	// The count is known only now, so move the header in front of the entries.
	end := len(s.out.buf)
	writeHeader(count)
	header := slices.Clone(s.out.buf[end:])
	s.out.buf = slices.Insert(s.out.buf[:end], start, header...)
	return ""
}

// matchNames returns the names in page that match pattern, and an upper bound on the size of a reply that
// lists them.
func matchNames(page store.ListPage, pattern string) (names []string, replyBytes int) {
	replyBytes = 64 // the header and a cursor
	for _, e := range page.Entries {
		if matchGlob(pattern, e.Name) {
			names = append(names, e.Name)
			replyBytes += len("$512\r\n\r\n") + len(e.Name)
		}
	}
	return names, replyBytes
}

// parseSetKey validates a key and checks that it is an item set or does not exist.
func (s *session) parseSetKey(b []byte) (name, errText string) {
	if name, errText = parseKey(b); errText != "" {
		return name, errText
	}
	ops := []quipu.Op{{Kind: quipu.KindCount, Tenant: s.tenant, Name: name}}
	results := make([]quipu.Result, 1)
	if err := s.server.read(s.reader(), ops, results); err != nil {
		return "", codeText(readErrorCode(err))
	}
	if c := results[0].Code; c != quipu.CodeOK {
		return "", codeText(c)
	}
	return name, ""
}

func runScan(s *session, args [][]byte) string {
	return s.scan(args[1], args[2:], store.ListRequest{})
}

func runSScan(s *session, args [][]byte) string {
	name, errText := s.parseSetKey(args[1])
	if errText != "" {
		return errText
	}
	return s.scan(args[2], args[3:], store.ListRequest{Target: store.ListItems, Name: name})
}

// scan implements SCAN and SSCAN.
func (s *session) scan(cursorArg []byte, options [][]byte, req store.ListRequest) string {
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
			default:
				unsupportedType = true
			}
		default:
			return errSyntax
		}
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
		s.writeScanPage(0, nil)
		return ""
	}

	req.Tenant = s.tenant
	req.Limit = int(min(count, maxPageSize))
	if err := s.growReply(0, 2*pageBytes(req.Limit)); err != nil { // the page and the reply
		return memoryErrorText(err)
	}
	page, err := s.fetchPage(req)
	if err != nil {
		return codeText(readErrorCode(err))
	}

	next := uint64(0) // cursor 0 ends the scan
	if page.More {
		next = s.server.cfg.Cursors.Issue(scan, page.After)
	}
	matches, _ := matchNames(page, pattern)
	s.writeScanPage(next, matches)
	return ""
}

func (s *session) writeScanPage(next uint64, names []string) {
	s.out.array(2)
	s.out.bulk(strconv.FormatUint(next, 10))
	s.out.array(len(names))
	for _, n := range names {
		s.out.bulk(n)
	}
}
