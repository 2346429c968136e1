package accesslog

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

const (
	// maxMalformedRun is the number of consecutive malformed lines that stops an import.
	maxMalformedRun = 100
	// fewLines is the number of malformed lines that is not yet evidence of a wrong format, if other lines
	// are requests.
	fewLines = 10
	// maxShownBytes limits the text of a line in an error.
	maxShownBytes = 500
)

// formatError reports lines that do not match the format. They were not counted.
type formatError struct {
	problem, fix string
	example      line
	// lines is the number of lines that show the problem, excluding a banner.
	lines int
	// conclusive is false if more lines could still show that the format is right.
	conclusive bool
}

func (e *formatError) Error() string {
	text := e.example.text
	if len(text) > maxShownBytes {
		text = text[:maxShownBytes] + "..."
	}
	return fmt.Sprintf("%s\n  line %d: %#q\n  %s", e.problem, e.example.number, text, e.fix)
}

// validate returns the pending records that are safe to count now. If there are none, it may return a
// *formatError.
func (im *importer) validate() ([]record, error) {
	pending := im.pending()
	for i := range pending {
		im.parse(&pending[i])
	}
	safe, stop := pending, (*formatError)(nil)
	if !im.cfg.AllowUnparsed {
		safe, stop = im.beforeMalformedRun(pending)
	}
	if im.format == "" && len(pending) > 0 {
		sample := pending
		if stop != nil && slices.ContainsFunc(safe, isRequest) {
			sample = safe
		}
		err := im.checkSample(sample)
		// When an import resumes, a few new lines say less about the format than the head does.
		if err != nil && (pending[0].index == 0 || err.lines >= fewLines || im.checkSample(im.head) != nil) {
			err.problem += ", so nothing was imported"
			// A container can write any number of lines to standard error before its first request.
			err.conclusive = im.isFull() || stop != nil && !pending[len(safe)].message.stderr
			return nil, err
		}
		im.reportFormat(sample)
	}
	if len(safe) == 0 && stop != nil {
		return nil, stop
	}
	return safe, nil
}

func isRequest(r record) bool { return r.kind == kindRequest }

// beforeMalformedRun returns the records before the first long run of malformed lines, and an error for
// that run. It also holds back a shorter run at the end, if more lines may extend it.
func (im *importer) beforeMalformedRun(records []record) ([]record, *formatError) {
	start, length := 0, 0
	for i := range records {
		if r := &records[i]; r.kind == kindRequest {
			length = 0
		} else if im.isUnexpected(r) {
			if length++; length == 1 {
				start = i
			}
		}
		if length == maxMalformedRun {
			break
		}
	}
	switch {
	case length == maxMalformedRun:
		first := &records[start]
		return records[:start], &formatError{
			problem: fmt.Sprintf("stopped before a run of %d or more lines that are not requests in this format", length),
			example: first.line, fix: im.suggestFormat(first), lines: length, conclusive: true,
		}
	case length > 0 && im.expectsMore() && (start > 0 || !im.isFull()): // a full window must make progress
		return records[:start], nil
	default:
		return records, nil
	}
}

// requestHint matches a method or a status, which distinguishes a request in an unknown format from a banner.
var requestHint = regexp.MustCompile(`\b(?:GET|HEAD|POST|PUT|HTTP|[1-5]\d\d)\b`)

// checkSample returns an error if the records suggest that the format or a field is wrong.
func (im *importer) checkSample(records []record) *formatError {
	var requests, malformed, banner int
	var suspect [numFields]int
	var firstRequest, firstMalformed, firstInBanner *record
	for i := range records {
		if r := &records[i]; r.kind == kindRequest {
			requests++
			firstRequest = cmp.Or(firstRequest, r)
			for f, isSuspect := range r.request.suspect {
				if isSuspect {
					suspect[f]++
				}
			}
		} else if im.isUnexpected(r) {
			malformed++
			if requests == 0 && !requestHint.MatchString(r.message.text) {
				banner++
				firstInBanner = cmp.Or(firstInBanner, r)
			} else {
				firstMalformed = cmp.Or(firstMalformed, r)
			}
		}
	}

	isExplicit := im.cfg.Format.formats != nil
	isMostlyMalformed := malformed-banner > requests && (malformed-banner >= fewLines || isExplicit)
	if !im.cfg.AllowUnparsed && (requests == 0 || isMostlyMalformed) {
		example := cmp.Or(firstMalformed, firstInBanner, &records[0])
		return &formatError{
			problem: fmt.Sprintf("%d of %d sampled lines are not requests in the expected format",
				len(records)-requests, len(records)),
			example: example.line, fix: im.suggestFormat(example), lines: malformed - banner,
		}
	}
	for f := fieldStatus; f < numFields; f++ {
		if requests == 0 || suspect[f] < requests {
			continue
		}
		if fix := im.suggestField(f, firstRequest); fix != "" {
			problem := fmt.Sprintf("no sampled line has a valid %q field", fieldNames[f])
			return &formatError{problem: problem, example: firstRequest.line, fix: fix, lines: requests}
		}
	}
	return nil
}

// suggestFormat returns the likely fix for a line that is not a request.
func (im *importer) suggestFormat(r *record) string {
	const orAllow = ", or use --allow-unparsed to count such lines in lines/unparsed"
	m, auto := r.message, newParser(Format{})
	if auto.parse(&m, new(request)) {
		name := auto.formatOf(&m).name
		return fmt.Sprintf("the line has the format %s; use --format %[1]s, or omit --format and --field", name)
	}
	object := parseJSONObject(m.text)
	if object == nil {
		return "pass the server's log_format string to --format" + orAllow
	}
	var flags []string
	for f := fieldStatus; f < numFields; f++ {
		flags = append(flags, fmt.Sprintf("--field %s=%s", fieldNames[f], cmp.Or(object.guessKey(f), "KEY")))
	}
	return "name the JSON keys with " + strings.Join(flags, " ") + orAllow
}

// suggestField returns the likely fix for a field that is suspect in every line. It returns "" if the log
// simply lacks an optional field, or holds nothing but invalid or aborted requests.
func (im *importer) suggestField(f field, r *record) string {
	format := im.parser.formatOf(&r.message)
	chosenByUser := format.custom || im.cfg.Format.overridden[f]
	fix, guess, present := "pass --format a log_format string that has this field in the right place", "", true
	if format.keys != nil {
		object := parseJSONObject(r.message.text)
		_, present = object.find(f, format.keys[f])
		guess = object.guessKey(f)
		fix = fmt.Sprintf("use --field %s=%s", fieldNames[f], cmp.Or(guess, "KEY"))
	}
	switch {
	case f.isRequired() && im.cfg.AllowUnparsed,
		!chosenByUser && guess == "" && (f.isRequired() || f == fieldTime || !present):
		return ""
	case f.isRequired():
		return fix + ", or use --allow-unparsed to count the lines as they are"
	case format.keys != nil:
		return fix + fmt.Sprintf(", or --field %s= to import without this field", fieldNames[f])
	default:
		return fix + ", or omits it"
	}
}

// reportFormat records the format of the first request, if there is one.
func (im *importer) reportFormat(records []record) {
	i := slices.IndexFunc(records, isRequest)
	if i < 0 {
		return
	}
	m := &records[i].message
	im.format = im.parser.formatOf(m).name
	if m.wrapper != "" {
		im.format += " in " + m.wrapper
	}
	if im.cfg.OnFormat != nil {
		im.cfg.OnFormat(im.name, im.format)
	}
}
