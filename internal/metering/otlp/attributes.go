package otlp

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"math"
	"slices"
	"strings"
	"unicode"

	"github.com/prometheus/otlptranslator"
	"go.opentelemetry.io/collector/pdata/pcommon"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
)

type attribute struct {
	key   string
	value pcommon.Value
}

// sortAttributes returns the entries of m, sorted by key. It reuses the memory of buf.
func sortAttributes(buf []attribute, m pcommon.Map) []attribute {
	buf = slices.Grow(buf[:0], m.Len())
	for key, value := range m.All() {
		buf = append(buf, attribute{key, value})
	}
	slices.SortStableFunc(buf, func(a, b attribute) int { return strings.Compare(a.key, b.key) })
	return buf
}

// identity is the input of a hash. Each value has a length or a fixed size, so different values never have the same
// encoding. The hashes are stored: after a change to the encoding, live streams would count again.
type identity []byte

func (id identity) number(n uint64) identity { return binary.LittleEndian.AppendUint64(id, n) }

func (id identity) length(n int) identity { return binary.AppendUvarint(id, uint64(n)) }

// maxIdentityBytes is the size from which an identity is replaced with its hash.
const maxIdentityBytes = 4 << 10

// shrink bounds the size of id. It overwrites id.
func (id identity) shrink() identity {
	if len(id) <= maxIdentityBytes {
		return id
	}
	sum := sha256.Sum256(id)
	return append(id[:0], sum[:]...)
}

func (id identity) text(s string) identity {
	for id = id.length(len(s)); len(s) > maxIdentityBytes; s = s[maxIdentityBytes:] {
		id = append(id, s[:maxIdentityBytes]...).shrink()
	}
	return append(id, s...)
}

func (id identity) attributes(sorted []attribute) identity {
	id = id.length(len(sorted))
	for _, a := range sorted {
		id = id.text(a.key).value(a.value)
	}
	return id
}

func (id identity) value(v pcommon.Value) identity {
	switch id = id.shrink(); v.Type() {
	case pcommon.ValueTypeStr:
		return append(id, 's').text(v.Str())
	case pcommon.ValueTypeInt:
		return append(id, 'i').number(uint64(v.Int()))
	case pcommon.ValueTypeDouble:
		return append(id, 'd').number(math.Float64bits(v.Double()))
	case pcommon.ValueTypeBool:
		return append(id, 'b').text(v.AsString())
	case pcommon.ValueTypeBytes:
		return append(append(id, 'y'), identity(v.Bytes().AsRaw()).digest()...)
	case pcommon.ValueTypeMap:
		return append(id, 'm').attributes(sortAttributes(nil, v.Map()))
	case pcommon.ValueTypeSlice:
		id = append(id, 'a').length(v.Slice().Len())
		for _, element := range v.Slice().All() {
			id = id.value(element)
		}
		return id
	}
	return append(id, 'e')
}

// digest returns the hash of id as the start of another identity. A large resource is thus hashed only once.
func (id identity) digest() identity {
	sum := sha256.Sum256(id)
	return sum[:len(sum):len(sum)]
}

// labelName translates an attribute key. A key that would be empty or reserved gets the prefix "key_".
func labelName(key string) string {
	if quipu.IsLabelName(key) && key != "_" && !strings.Contains(key, "__") {
		return key
	}
	var namer otlptranslator.LabelNamer
	name, err := namer.Build(key)
	if err != nil || !quipu.IsLabelName(name) {
		name, _ = namer.Build("key_" + key) // cannot fail with this prefix
	}
	return name
}

// tooLongText replaces a text that cannot be part of a series name, so that the point goes to an overflow series.
var tooLongText = strings.Repeat("x", quipu.MaxNameBytes+1)

// minTextBytes returns a lower bound on the length of v as text, without formatting it.
func minTextBytes(v pcommon.Value) (n int) {
	switch v.Type() {
	case pcommon.ValueTypeStr:
		n = len(v.Str())
	case pcommon.ValueTypeBytes:
		n = v.Bytes().Len()
	case pcommon.ValueTypeMap:
		for key, element := range v.Map().All() {
			n += 1 + len(key) + minTextBytes(element)
		}
	case pcommon.ValueTypeSlice:
		for _, element := range v.Slice().All() {
			n += 1 + minTextBytes(element)
		}
	}
	return n
}

// labelValue returns v as text. It replaces invalid UTF-8, and the control characters that a name cannot contain.
func labelValue(v pcommon.Value) string {
	if minTextBytes(v) > quipu.MaxNameBytes { // formatting would need many times that size
		return tooLongText
	}
	s := v.AsString()
	if quipu.IsValidName(s) {
		return s
	}
	return strings.Map(func(r rune) rune {
		if r != '\n' && unicode.IsControl(r) {
			return unicode.ReplacementChar
		}
		return r
	}, s)
}

// maxLabelBytes limits the keys and values that are translated to the labels of one series. It is
// more than a name, because labels can still be replaced, or omitted as empty.
const maxLabelBytes = 4 * quipu.MaxNameBytes

// labelName is the function labelName with a cache, and with a bound on its work.
func (c *converter) labelName(key string) string {
	if len(key) > maxLabelBytes {
		return tooLongText
	}
	return c.labelNames.get(key, labelName)
}

// appendLabels translates attributes to labels that are sorted by name. As in Prometheus, the values of attributes
// with the same label name are joined with ";" in the order of their keys. dst must be empty.
func (c *converter) appendLabels(dst []quipu.Label, sorted []attribute) []quipu.Label {
	space := maxLabelBytes
	for _, a := range sorted {
		value := labelValue(a.value)
		if space -= 1 + len(a.key) + len(value); space < 0 {
			return append(dst[:0], quipu.Label{Name: tooLongText, Value: tooLongText})
		}
		dst = append(dst, quipu.Label{Name: c.labelName(a.key), Value: value})
	}
	slices.SortStableFunc(dst, func(a, b quipu.Label) int { return strings.Compare(a.Name, b.Name) })
	merged := dst[:0]
	for _, l := range dst {
		if n := len(merged); n == 0 || merged[n-1].Name != l.Name {
			merged = append(merged, l)
		} else {
			merged[n-1].Value += ";" + l.Value
		}
	}
	return merged
}

// findLabel returns the position at which sorted has, or would have, the named label.
func findLabel(sorted []quipu.Label, name string) (i int, found bool) {
	return slices.BinarySearchFunc(sorted, name, func(l quipu.Label, name string) int { return cmp.Compare(l.Name, name) })
}

// setLabel inserts l into sorted. If sorted has a label of that name, l is used only if replace is true.
func setLabel(sorted []quipu.Label, l quipu.Label, replace bool) []quipu.Label {
	i, found := findLabel(sorted, l.Name)
	switch {
	case !found:
		return slices.Insert(sorted, i, l)
	case replace:
		sorted[i] = l
	}
	return sorted
}

// resourceLabels returns the labels that a resource adds to its series: the job, and the attributes in c.keep.
func (c *converter) resourceLabels(sorted []attribute) []quipu.Label {
	var kept []attribute
	var namespace, service string
	for _, a := range sorted {
		switch a.key {
		case "service.namespace":
			namespace = labelValue(a.value)
		case "service.name":
			service = labelValue(a.value)
		}
		if slices.Contains(c.keep, a.key) {
			if a.key == "service.instance.id" {
				a.key = "instance"
			}
			kept = append(kept, a)
		}
	}
	labels := c.appendLabels(nil, kept)
	if service == "" {
		return labels
	}
	if namespace != "" {
		service = namespace + "/" + service
	}
	return setLabel(labels, quipu.Label{Name: metering.JobLabel, Value: service}, true)
}
