//go:build integration

package upgrade

// This file has the steps and the values from which the other generate_*_test.go files build requests.

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/url"
	"slices"
	"strings"
	"time"
)

// A step is one request, one import, or the passing of time.
type step struct {
	verb         string // of a transcript; see spec/README.md
	method, path string
	header       map[string]string
	commands     [][]string
	text         string // a body or a log
}

// A section is a list of steps that does not depend on any other section.
type section struct {
	name string
	// minVersion is the ledger version of the first release that has the section's feature. Only a section without
	// retriable steps may set it.
	minVersion int
	// retriable steps are deduplicated, and their effect does not depend on when in an hour they arrive.
	retriable []step
	// timed steps follow those, and may do anything. They need a simulated clock.
	timed []step
}

// sectionGenerators lists the sections. Add a new feature to one of them, or add a section.
var sectionGenerators = map[string]func(*generator){
	"tenants":           (*generator).tenants,
	"operation-lengths": (*generator).operationLengths,
	"operations":        (*generator).operations,
	"redis":             (*generator).redisCommands,
	"event-lengths":     (*generator).eventLengths,
	"events":            (*generator).events,
	"calendars":         (*generator).calendars,
	"quota-lengths":     (*generator).quotaLengths,
	"quotas":            (*generator).quotas,
	"otlp-names":        (*generator).otlpNames,
	"otlp-streams":      (*generator).otlpStreams,
	"logs":              (*generator).logs,
	"usage-backfill":    (*generator).backfill,
}

// generate returns the sections for servers whose clocks show start.
func generate(seed uint64, start time.Time) (sections []section) {
	for i, name := range slices.Sorted(maps.Keys(sectionGenerators)) {
		g := &generator{Rand: rand.New(rand.NewPCG(seed, uint64(i))), section: section{name: name}, tenant: name, now: start}
		sectionGenerators[name](g)
		sections = append(sections, g.section)
	}
	return sections
}

// A generator builds one section. The seed decides contents and combinations, but every seed produces each length of
// the main fields, and each of the characters.
type generator struct {
	*rand.Rand
	section
	tenant  string
	now     time.Time
	isTimed bool
	serial  int
}

// object is a JSON object.
type object map[string]any

func (g *generator) add(s step) {
	if g.isTimed {
		g.timed = append(g.timed, s)
	} else {
		g.retriable = append(g.retriable, s)
	}
}

// beginTimed ends the retriable steps, and retries a few of them.
func (g *generator) beginTimed() {
	g.isTimed = true
	for range len(g.retriable)/8 + 1 {
		g.add(pick(g, g.retriable...))
	}
}

func (g *generator) advance(d time.Duration) {
	g.now = g.now.Add(d)
	g.add(step{verb: f("advance %dms", d.Milliseconds())})
}

// http adds a request. A relative path belongs to g.tenant. header alternates names and values.
func (g *generator) http(method, path string, body any, header ...string) {
	if !strings.HasPrefix(path, "/") {
		path = "/v1/tenants/" + pathSegment(g.tenant) + "/" + path
	}
	s := step{verb: "http", method: method, path: path, header: make(map[string]string)}
	if body != nil {
		s.text, s.header["Content-Type"] = toJSON(body), "application/json"
	}
	for pair := range slices.Chunk(header, 2) {
		s.header[pair[0]] = pair[1]
	}
	g.add(s)
}

// write adds a request with a new request ID.
func (g *generator) write(method, path string, body any) {
	g.http(method, path, body, "Idempotency-Key", g.requestID())
}

// inChunks splits a list so that each request fits in a line of a transcript, and has at most limit elements.
func inChunks(list []object, limit int, send func([]object)) {
	const maxBytes = 48 << 10
	for len(list) > 0 {
		n, size := 1, len(toJSON(list[0]))
		for ; n < min(len(list), limit); n++ {
			if size += len(toJSON(list[n])); size > maxBytes {
				break
			}
		}
		send(list[:n])
		list = list[n:]
	}
}

// A dollar sign starts a variable in a transcript, so toJSON and pathSegment escape it.

func toJSON(v any) string {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return strings.ReplaceAll(string(text), "$", `\u0024`)
}

func pathSegment(name string) string {
	return strings.NewReplacer("$", "%24", ".", "%2E").Replace(url.PathEscape(name))
}

// transcript returns the step in the syntax of package spec.
func (s step) transcript() string {
	var lines []string
	switch s.verb {
	case "http":
		line := s.method + " " + s.path
		for _, name := range slices.Sorted(maps.Keys(s.header)) {
			line += " " + name + "=" + s.header[name]
		}
		lines = append(lines, line+" "+s.text)
	case "import":
		lines = append(lines, s.text)
	}
	for _, command := range s.commands {
		var line []byte
		for _, arg := range command {
			line = append(line, '"')
			for _, c := range []byte(arg) {
				if strings.IndexByte(alphanumeric, c) >= 0 {
					line = append(line, c)
				} else {
					line = fmt.Appendf(line, `\x%02x`, c)
				}
			}
			line = append(line, `" `...)
		}
		lines = append(lines, strings.TrimSpace(string(line)))
	}
	return strings.Join(slices.Concat([]string{s.verb}, lines, []string{"----\n\n"}), "\n")
}

func pick[T any](g *generator, values ...T) T { return values[g.IntN(len(values))] }

func (g *generator) oneIn(n int) bool { return g.IntN(n) == 0 }

// maybe sets a field half of the time.
func (g *generator) maybe(o object, field string, value any) {
	if g.oneIn(2) {
		o[field] = value
	}
}

// unique returns a short text that differs from all of its earlier results.
func (g *generator) unique() string {
	g.serial++
	return f("u%d", g.serial)
}

const alphanumeric = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"

// characters has what a name may contain: printable ASCII, each length of UTF-8, characters that case folding,
// normalization or trimming would change, and texts that look like the output of an escape.
var characters = func() (all []string) {
	for c := ' '; c <= '~'; c++ {
		all = append(all, string(c))
	}
	return append(all, "é", "e\u0301", "ß", "İ", "\u212a", "\u00a0", "\u07ff", "\u0800", "日", "\u2028", "\ufeff", "\ufffd",
		"😀", "\U0010ffff", "!0", "!1", `\n`, `\\`, `\"`, "%20", "__", "..")
}()

// word returns n random letters and digits, of which the first is a letter.
func (g *generator) word(n int) string {
	text := []byte{alphanumeric[g.IntN(52)]}
	for len(text) < n {
		text = append(text, alphanumeric[g.IntN(len(alphanumeric))])
	}
	return string(text)
}

// text returns a valid name of n bytes.
func (g *generator) text(n int) string {
	if g.oneIn(2) {
		return g.word(n)
	}
	var text strings.Builder
	for text.Len() < n {
		if c := pick(g, characters...); text.Len()+len(c) <= n {
			text.WriteString(c)
		}
	}
	return text.String()
}

// length returns a length up to limit. It is short, the limit, or next to a power of two.
func (g *generator) length(limit int) int {
	return min(limit, pick(g, 1+g.IntN(12), 1+g.IntN(12), 1<<(3+g.IntN(7))+g.IntN(3)-1, limit))
}

// texts returns a name of each length up to limit, and then each character alone and inside a name.
func (g *generator) texts(limit int) (all []string) {
	for n := 2; n <= limit; n++ {
		all = append(all, g.text(n))
	}
	return append(all, characterTexts()...)
}

func characterTexts() (all []string) {
	for _, c := range characters {
		all = append(all, c, "a"+c+"B"+c+"c")
	}
	return all
}

// fractions includes the limits of the precision, and values that are rounded.
var fractions = []string{
	".5", ".1", ".25", ".000001", ".000000000000000001", ".999999999999999999", ".123456789012345678",
	".0000000000000000005", ".0000000000000000015", ".9999999999999999995", ".50", "e2", "e-3",
}

// amount returns a number from 0 to about 2^bits, which is often at a boundary of a variable-length encoding.
func (g *generator) amount(bits int) json.Number {
	text := fmt.Sprint(pick(g, g.Int64N(4), g.Int64N(100), int64(1)<<g.IntN(bits)-g.Int64N(2)))
	if g.oneIn(3) {
		text += pick(g, fractions...)
	}
	return json.Number(text)
}

// number is like amount, but may be negative.
func (g *generator) number(bits int) json.Number {
	return pick[json.Number](g, "", "", "-") + g.amount(bits)
}

var extremeNumbers = []json.Number{
	"9223372036854775807", "9223372036854775807.999999999999999999", "-9223372036854775808", "-9223372036854775807.5",
	"4611686018427387904", "-4611686018427387905", "9007199254740993", "-0", "-0.000000000000000001",
}

// requestID returns a new UUIDv7, or a new opaque key that may resemble one.
func (g *generator) requestID() string {
	ms := g.now.Add(-time.Duration(g.IntN(3600)) * time.Second).UnixMilli()
	uuid := func(version, variant int) string {
		return f("%08x-%04x-%x%03x-%x%03x-%012x",
			ms>>16, ms&0xffff, version, g.IntN(1<<12), variant, g.IntN(1<<12), g.Int64N(1<<48))
	}
	key := g.unique() + "-"
	return pick(g, uuid(7, 8+g.IntN(4)), strings.ToUpper(uuid(7, 8)), uuid(pick(g, 4, 6, 8), 8), uuid(7, pick(g, 7, 12)),
		strings.ReplaceAll(uuid(7, 8), "-", ""), key, key+g.word(g.length(128-len(key))))
}

// ttl returns a time to live in milliseconds.
func (g *generator) ttl() int64 {
	if g.isTimed {
		return pick[int64](g, 1, 999, 1000, 1001, 60_000, 3_600_000)
	}
	return pick[int64](g, 3_600_000, 86_400_001, 1<<31, 1<<32+1, 1<<40)
}

// wait advances the clock by about the length of a timed TTL, or of a retention.
func (g *generator) wait() {
	g.advance(pick(g, time.Millisecond, 999*time.Millisecond, time.Second, time.Minute, time.Hour, 25*time.Hour))
}
