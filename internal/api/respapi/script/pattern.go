package script

import (
	"strings"

	lua "github.com/yuin/gopher-lua"
)

const (
	maxCaptures = 32 // as in Lua 5.1
	noMatch     = -1
)

// Special values of capture.end.
const (
	openCapture     = -1
	positionCapture = -2
)

type capture struct{ start, end int }

// A matcher matches Lua patterns by backtracking, and charges for each attempt.
type matcher struct {
	vm       *VM
	subject  string
	captures []capture
	depth    int
}

func (vm *VM) newMatcher(subject string) *matcher {
	vm.charge(tableSteps)
	return &matcher{vm: vm, subject: subject}
}

// find returns the bounds of the first match at or after an offset. If there is none, end is noMatch.
func (m *matcher) find(pattern string, offset int, anchored bool) (start, end int) {
	for start = offset; start <= len(m.subject); start++ {
		m.captures = m.captures[:0]
		m.depth = 0
		if end = m.match(pattern, start); end != noMatch || anchored {
			return start, end
		}
	}
	return start, noMatch
}

// match returns the end of a match that starts at offset i, or noMatch.
func (m *matcher) match(pattern string, i int) (end int) {
	m.depth++
	if m.depth > maxNesting {
		m.vm.fail("pattern too complex")
	}
	for pattern != "" && i != noMatch {
		m.vm.charge(2)
		pattern, i = m.matchItem(pattern, i)
	}
	m.depth--
	return i
}

// matchItem matches the first item of a pattern at offset i. It returns the rest of the pattern and
// the new offset, or noMatch. An item that can backtrack matches the rest of the pattern too.
func (m *matcher) matchItem(pattern string, i int) (rest string, end int) {
	switch {
	case pattern[0] == '(':
		return "", m.matchOpening(pattern[1:], i)
	case pattern[0] == ')':
		return "", m.matchClosing(pattern[1:], i)
	case pattern == "$":
		return "", offsetIf(i == len(m.subject), i)
	case strings.HasPrefix(pattern, "%b"):
		if len(pattern) < 4 {
			m.vm.fail("unbalanced pattern")
		}
		return pattern[4:], m.matchBalanced(pattern[2], pattern[3], i)
	case strings.HasPrefix(pattern, "%f"):
		if !strings.HasPrefix(pattern, "%f[") {
			m.vm.fail("missing '[' after '%%f' in pattern")
		}
		class, rest := m.cutClass(pattern[2:])
		return rest, offsetIf(!m.inClass(class, m.byteAt(i-1)) && m.inClass(class, m.byteAt(i)), i)
	case pattern[0] == '%' && len(pattern) > 1 && isDigit(pattern[1]):
		text, ok := m.capture(int(pattern[1]) - '1').(lua.LString)
		m.vm.chargeScan(len(text))
		return pattern[2:], offsetIf(ok && strings.HasPrefix(m.subject[i:], string(text)), i+len(text))
	}
	class, rest := m.cutClass(pattern)
	if rest != "" && strings.IndexByte("*+?-", rest[0]) >= 0 {
		return "", m.matchRepeated(class, rest[0], rest[1:], i)
	}
	return rest, offsetIf(m.classAt(class, i), i+1)
}

func offsetIf(matched bool, offset int) int {
	if matched {
		return offset
	}
	return noMatch
}

func (m *matcher) matchRepeated(class string, quantifier byte, rest string, start int) (end int) {
	i := start
	if quantifier == '-' {
		for end = m.match(rest, i); end == noMatch && m.classAt(class, i); end = m.match(rest, i) {
			i++
		}
		return end
	}
	for (quantifier != '?' || i == start) && m.classAt(class, i) {
		i++
	}
	if quantifier == '+' {
		start++
	}
	for end = noMatch; end == noMatch && i >= start; i-- {
		end = m.match(rest, i)
	}
	return end
}

func (m *matcher) matchOpening(rest string, i int) (end int) {
	n := len(m.captures)
	if n == maxCaptures {
		m.vm.fail("too many captures")
	}
	m.captures = append(m.captures, capture{i, openCapture})
	rest, isPosition := strings.CutPrefix(rest, ")")
	if isPosition {
		m.captures[n].end = positionCapture
	}
	if end = m.match(rest, i); end == noMatch {
		m.captures = m.captures[:n]
	}
	return end
}

func (m *matcher) matchClosing(rest string, i int) (end int) {
	n := len(m.captures) - 1
	for n >= 0 && m.captures[n].end != openCapture {
		n--
	}
	if n < 0 {
		m.vm.fail("invalid pattern capture")
	}
	m.captures[n].end = i
	if end = m.match(rest, i); end == noMatch {
		m.captures[n].end = openCapture
	}
	return end
}

func (m *matcher) matchBalanced(opening, closing byte, i int) (end int) {
	if i == len(m.subject) || m.subject[i] != opening {
		return noMatch
	}
	for level := 1; i+1 < len(m.subject); {
		m.vm.charge(1)
		switch i++; m.subject[i] {
		case closing:
			if level--; level == 0 {
				return i + 1
			}
		case opening:
			level++
		}
	}
	return noMatch
}

// byteAt returns a byte of the subject, or zero outside it.
func (m *matcher) byteAt(i int) byte {
	if i < 0 || i >= len(m.subject) {
		return 0
	}
	return m.subject[i]
}

// cutClass splits a pattern after its first character class, such as "a", "%d" or "[^%s,]".
func (m *matcher) cutClass(pattern string) (class, rest string) {
	n := 1
	switch pattern[0] {
	case '%':
		n = 2
		if len(pattern) < n {
			m.vm.fail("malformed pattern (ends with '%%')")
		}
	case '[':
		if strings.HasPrefix(pattern, "[^") {
			n++
		}
		for first := n; n < len(pattern) && (n == first || pattern[n] != ']'); n++ {
			if pattern[n] == '%' {
				n++
			}
		}
		m.vm.charge(n / 4)
		n++
		if len(pattern) < n {
			m.vm.fail("malformed pattern (missing ']')")
		}
	}
	return pattern[:n], pattern[n:]
}

func (m *matcher) classAt(class string, i int) bool {
	return i < len(m.subject) && m.inClass(class, m.subject[i])
}

func (m *matcher) inClass(class string, c byte) bool {
	m.vm.charge(1 + len(class)/4)
	switch class[0] {
	case '.':
		return true
	case '%':
		return inNamedClass(class[1], c)
	case '[':
		set, negated := strings.CutPrefix(class[1:len(class)-1], "^")
		return inSet(set, c) != negated
	}
	return class[0] == c
}

func inSet(set string, c byte) (found bool) {
	for set != "" && !found {
		switch {
		case set[0] == '%' && len(set) > 1:
			found = inNamedClass(set[1], c)
			set = set[2:]
		case len(set) > 2 && set[1] == '-':
			found = set[0] <= c && c <= set[2]
			set = set[3:]
		default:
			found = set[0] == c
			set = set[1:]
		}
	}
	return found
}

// inNamedClass reports whether c matches a percent sign followed by name.
func inNamedClass(name, c byte) bool {
	const lowercase = 'a' - 'A' // the bit that distinguishes the cases
	isLetter := (c|lowercase)-'a' < 26
	var found bool
	switch name | lowercase {
	case 'a':
		found = isLetter
	case 'c':
		found = c < ' ' || c == 0x7f
	case 'd':
		found = isDigit(c)
	case 'l':
		found = c-'a' < 26
	case 'p':
		found = c > ' ' && c < 0x7f && !isLetter && !isDigit(c)
	case 's':
		found = c == ' ' || c >= '\t' && c <= '\r'
	case 'u':
		found = c-'A' < 26
	case 'w':
		found = isLetter || isDigit(c)
	case 'x':
		found = isDigit(c) || (c|lowercase)-'a' < 6
	case 'z':
		found = c == 0
	default:
		return name == c
	}
	return found == (name&lowercase != 0)
}

func isDigit(c byte) bool { return c-'0' < 10 }

// capture returns a completed capture, counted from 0.
func (m *matcher) capture(n int) lua.LValue {
	if n < 0 || n >= len(m.captures) {
		m.vm.fail("invalid capture index")
	}
	m.vm.charge(stringSteps)
	c := m.captures[n]
	switch c.end {
	case openCapture:
		m.vm.fail("unfinished capture")
	case positionCapture:
		return lua.LNumber(c.start + 1)
	}
	return lua.LString(m.subject[c.start:c.end])
}

// captureAll makes the whole match the only capture if the pattern has none.
func (m *matcher) captureAll(start, end int) {
	if len(m.captures) == 0 {
		m.captures = append(m.captures, capture{start, end})
	}
}

func (m *matcher) values() []lua.LValue {
	m.vm.charge(stringSteps)
	values := make([]lua.LValue, len(m.captures))
	for n := range values {
		values[n] = m.capture(n)
	}
	return values
}

// search implements string.find and string.match.
func (vm *VM) search(withPositions bool) int {
	s, pattern := vm.stringArg(1), vm.stringArg(2)
	offset := min(max(vm.positionArg(3, s, 1)-1, 0), len(s))
	vm.charge(len(pattern) / 4)
	if withPositions && (lua.LVAsBool(vm.l.Get(4)) || !strings.ContainsAny(pattern, "^$*+?.([%-")) {
		return vm.searchPlain(s, pattern, offset)
	}
	m := vm.newMatcher(s)
	pattern, anchored := strings.CutPrefix(pattern, "^")
	start, end := m.find(pattern, offset, anchored)
	if end == noMatch {
		return vm.results(lua.LNil)
	}
	if withPositions {
		return vm.results(lua.LNumber(start+1), lua.LNumber(end)) + vm.results(m.values()...)
	}
	m.captureAll(start, end)
	return vm.results(m.values()...)
}

// searchPlain charges for each candidate position, because strings.Index takes quadratic time for some inputs.
func (vm *VM) searchPlain(s, text string, offset int) int {
	for i := offset; i+len(text) <= len(s); i++ {
		skipped := strings.Index(s[i:], text[:min(len(text), 1)])
		if skipped < 0 {
			vm.chargeScan(len(s) - i)
			break
		}
		vm.chargeScan(bytesPerStep + skipped + len(text))
		i += skipped
		if strings.HasPrefix(s[i:], text) {
			return vm.results(lua.LNumber(i+1), lua.LNumber(i+len(text)))
		}
	}
	return vm.results(lua.LNil)
}

func (vm *VM) stringGMatch() int {
	m := vm.newMatcher(vm.stringArg(1))
	pattern := vm.stringArg(2)
	offset := 0
	vm.charge(2 * closureSteps)
	return vm.results(vm.root.NewFunction(func(*lua.LState) int {
		vm.charge(2 * builtinSteps)
		start, end := m.find(pattern, offset, false /* anchored */)
		if end == noMatch {
			return 0
		}
		offset = max(end, start+1)
		m.captureAll(start, end)
		return vm.results(m.values()...)
	}))
}

func (vm *VM) stringGSub() int {
	s := vm.stringArg(1)
	pattern, anchored := strings.CutPrefix(vm.stringArg(2), "^")
	replacement, limit := vm.l.Get(3), vm.optionalIntArg(4, len(s)+1)
	if template, ok := vm.toString(replacement); ok {
		replacement = lua.LString(template)
	} else if kind := replacement.Type(); kind != lua.LTTable && kind != lua.LTFunction {
		vm.failArg(3, "string/function/table expected")
	}
	if anchored {
		limit = min(limit, 1)
	}
	m, out := vm.newMatcher(s), buffer{vm: vm}
	count, copied := 0, 0
	for offset := 0; count < limit; count++ {
		start, end := m.find(pattern, offset, anchored)
		if end == noMatch {
			break
		}
		out.write(s[copied:start])
		m.captureAll(start, end)
		m.replace(&out, s[start:end], replacement)
		copied = end
		offset = max(end, start+1)
	}
	out.write(s[copied:])
	return vm.results(out.value(), lua.LNumber(count))
}

// replace writes the replacement of the current match.
func (m *matcher) replace(out *buffer, match string, replacement lua.LValue) {
	var value lua.LValue
	switch r := replacement.(type) {
	case lua.LString:
		m.expand(out, match, string(r))
		return
	case *lua.LTable:
		value = m.vm.get(r, m.capture(0))
	default:
		value = m.vm.call(r, m.values()...)
	}
	if s, ok := m.vm.toString(value); ok {
		out.write(s)
	} else if lua.LVIsFalse(value) {
		out.write(match)
	} else {
		m.vm.fail("invalid replacement value (a %s)", value.Type())
	}
}

// expand writes a template in which %0 is the match and %1 to %9 are its captures.
func (m *matcher) expand(out *buffer, match, template string) {
	for {
		literal, rest, found := strings.Cut(template, "%")
		out.write(literal)
		switch {
		case !found:
			return
		case rest == "":
			out.write("\x00") // Lua 5.1 copies the terminator of its C string
			return
		case rest[0] == '0':
			out.write(match)
		case isDigit(rest[0]):
			s, _ := m.vm.toString(m.capture(int(rest[0]) - '1'))
			out.write(s)
		default:
			out.write(rest[:1])
		}
		template = rest[1:]
	}
}
