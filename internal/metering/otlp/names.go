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
		p.serviceLabels = c.serviceLabels(m)
	}
	isServer := strings.HasPrefix(m.name, "http_server_") || strings.HasPrefix(m.name, "rpc_server_")
	c.setLabels(m, func(key string) bool { return !isServer || !isAddress(c.labelName(key)) })

	// An SDK's overflow point has the same count and sum series as the service's own overflow. Its
	// buckets would cover only a part of them.
	fromSDKLimit := m.convention != nil && slices.Contains(c.labels, overflowLabel)
	if !fromSDKLimit && c.setOwnNames(p) {
		return
	}
	p.preferred = p.next(ownSeries)
	for i := range p.samples {
		if p.has(i) {
			p.samples[i].name = p.seriesName(&p.samples[i], p.preferred)
		}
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

// setOwnNames names the samples of p with c.labels. It returns false if a name is too long.
func (c *converter) setOwnNames(p *point) bool {
	le := -1
	if !p.metric.isSum {
		c.labels = setLabel(c.labels, quipu.Label{Name: "le"}, true)
		le, _ = findLabel(c.labels, "le")
	}
	for i := range p.samples {
		if !p.has(i) {
			continue
		}
		s := &p.samples[i]
		if le >= 0 {
			c.labels[le].Value = s.le
		}
		c.name = append(append(c.name[:0], p.metric.name...), s.suffix...)
		if c.name = quipu.AppendLabels(c.name, c.labels); len(c.name) > quipu.MaxNameBytes {
			return false
		}
		s.name = string(c.name)
	}
	return true
}

// serviceLabels returns the labels of the service's overflow series for c.attributes, or "" if the
// service's name is too long. It looks at no other attribute, because those may be too long too.
func (c *converter) serviceLabels(m *metric) string {
	kept := m.convention.Labels()
	c.setLabels(m, func(key string) bool { return slices.Contains(kept, c.labelName(key)) })
	c.labels = setLabel(m.convention.Reduce(c.labels), overflowLabel, true)
	c.name = quipu.AppendLabels(c.name[:0], c.labels)
	if len(m.name)+len(countSuffix)+len(c.name) > quipu.MaxNameBytes {
		return ""
	}
	return string(c.name)
}
