package otlp

import (
	"slices"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
)

// nameSamples sets the series names and the preferred destination of p, from c.attributes. If one
// name is too long, the whole point overflows.
func (c *converter) nameSamples(p *point) {
	m := p.metric
	for i := range p.samples {
		p.samples[i].source = int16(i)
	}
	if m.convention != nil {
		c.setServiceLabels(p)
	}
	isServer := strings.HasPrefix(m.name, "http_server_") || strings.HasPrefix(m.name, "rpc_server_")
	c.setLabels(m, func(key string) bool { return !isServer || !isAddress(c.labelName(key)) })
	if m.convention == nil {
		p.service = c.serviceOf(m)
	}

	// An SDK's overflow point has the same count and sum series as the service's own overflow. Its
	// buckets would cover only a part of them.
	fromSDKLimit := m.convention != nil && slices.Contains(c.labels, overflowLabel)
	if !fromSDKLimit && c.setOwnNames(p) {
		return
	}
	p.preferred = p.next(ownSeries)
	for i := range min(len(p.samples), firstBucketSample) {
		if p.has(i) {
			p.samples[i].name = p.seriesName(&p.samples[i], p.preferred)
		}
	}
	if p.hasBuckets() {
		p.beforeBound, p.afterBound = splitAtBound(p.seriesName(&p.samples[len(p.samples)-1], p.preferred))
	}
}

// isAddress reports whether a label of a server's metric holds a network address. Series omit these,
// because each new pod, and each Host header that a visitor invents, would create series forever.
func isAddress(label string) bool {
	switch label {
	case "server_address", "server_port", "client_address", "client_port",
		"http_host", "http_server_name":
		return true
	}
	prefixes := []string{"network_peer_", "network_local_", "net_host_", "net_peer_", "net_sock_"}
	return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(label, p) })
}

// setLabels sets c.labels from the resource of m, and from those of c.attributes that keep selects.
func (c *converter) setLabels(m *metric, keep func(key string) bool) {
	c.selected = c.selected[:0]
	for _, a := range c.attributes {
		if len(c.selected) > maxLabelBytes { // they are too long already
			break
		}
		if keep(a.key) {
			c.selected = append(c.selected, a)
		}
	}
	c.labels = c.appendLabels(c.labels[:0], c.selected)
	for _, l := range m.resource.labels {
		c.labels = setLabel(c.labels, l, l.Name == metering.JobLabel)
	}
}

// serviceOf returns the service of c.labels. Only if the resource has no name can an attribute supply it.
func (c *converter) serviceOf(m *metric) string {
	if m.resource.service != "" {
		return m.resource.service
	}
	return serviceOf(c.labels)
}

// setOwnNames names the samples of p with c.labels. It returns false if a name is too long.
func (c *converter) setOwnNames(p *point) bool {
	name := func(s *sample) string {
		if !p.metric.isSum {
			c.labels = setLabel(c.labels, quipu.Label{Name: "le", Value: s.le}, true)
		}
		c.name = quipu.AppendLabels(append(append(c.name[:0], p.metric.name...), s.suffix...), c.labels)
		return string(c.name)
	}
	for i := range min(len(p.samples), firstBucketSample) {
		if p.has(i) {
			p.samples[i].name = name(&p.samples[i])
		}
	}
	if p.hasBuckets() {
		p.beforeBound, p.afterBound = splitAtBound(name(&p.samples[len(p.samples)-1]))
	}
	for i := range p.samples {
		if p.nameBytes(&p.samples[i]) > quipu.MaxNameBytes {
			return false
		}
	}
	return true
}

// splitAtBound returns the parts of the name of a +Inf bucket before and after the bound.
func splitAtBound(name string) (before, after string) {
	const label = `le="` + infinity + `"`
	end := max(strings.Index(name, "{"+label), strings.Index(name, ","+label)) + len(label)
	return name[:end-len(infinity)], name[end:]
}

// nameBytes returns the length of the name of s at p.preferred, without building it.
func (p *point) nameBytes(s *sample) int {
	if s.le == "" {
		return len(s.name)
	}
	return len(p.beforeBound) + len(s.le) + len(p.afterBound)
}

// setServiceLabels sets the labels of a request metric's point that depend only on its service and status. It
// looks at no other attribute, because those may be too long.
func (c *converter) setServiceLabels(p *point) {
	m := p.metric
	kept := m.convention.Labels()
	c.setLabels(m, func(key string) bool { return slices.Contains(kept, c.labelName(key)) })
	c.labels = m.convention.Reduce(c.labels)
	c.name = quipu.AppendLabels(c.name[:0], c.labels)
	p.service, p.minuteLabels = c.serviceOf(m), string(c.name)

	c.labels = setLabel(c.labels, overflowLabel, true)
	c.name = quipu.AppendLabels(c.name[:0], c.labels)
	if len(m.name)+len(countSuffix)+len(c.name) <= quipu.MaxNameBytes {
		p.serviceLabels = string(c.name)
	}
}
