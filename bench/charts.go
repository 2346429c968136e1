package main

import (
	"fmt"
	"html"
	"math"
	"slices"
	"strings"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
)

const chartWidth = 800

// chartStyle follows the reader's color scheme. A chart has its own background, because the page may use the other.
const chartStyle = `<style>
svg { --paper: #fff; --ink: #1f2328; --grid: #d1d9e0; --quipu: #0969da; --other: #8c959f; font: 13px sans-serif }
@media (prefers-color-scheme: dark) {
  svg { --paper: #0d1117; --ink: #e6edf3; --grid: #3d444d; --quipu: #4493f8; --other: #768390 }
}
text { fill: var(--ink) }
polyline { fill: none; stroke: var(--quipu); stroke-width: 2; stroke-linejoin: round }
.paper { fill: var(--paper) }
.grid { fill: var(--grid) }
.quipu { fill: var(--quipu) }
.other { fill: var(--other) }
.title { font-size: 16px; font-weight: bold }
.bold { font-weight: bold }
.middle { text-anchor: middle }
.end { text-anchor: end }
</style>`

// A chart is an SVG image that is being drawn. Coordinates are pixels from the top left corner.
type chart struct{ strings.Builder }

func newChart(height int, title, subtitle string) *chart {
	c := new(chart)
	fmt.Fprintf(c, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d">`,
		chartWidth, height)
	fmt.Fprintf(c, "\n<title>%s</title>\n%s\n", html.EscapeString(title), chartStyle)
	c.rect("paper", 0, 0, chartWidth, height)
	c.text("title", 20, 30, title)
	c.text("", 20, 50, subtitle)
	return c
}

func (c *chart) rect(class string, x, y, width, height int) {
	fmt.Fprintf(c, `<rect class="%s" x="%d" y="%d" width="%d" height="%d"/>`+"\n", class, x, y, width, height)
}

func (c *chart) text(class string, x, y int, text string) {
	fmt.Fprintf(c, `<text class="%s" x="%d" y="%d">%s</text>`+"\n", class, x, y, html.EscapeString(text))
}

func (c *chart) finish() string { return c.String() + "</svg>\n" }

// A bar is one row of a bar chart. Only the first bar of a group has a heading.
type bar struct{ heading, label, class, selector string }

// A panel is one column of a bar chart. It shows the medians of one unit, on a scale of its own.
type panel struct{ title, results, unit string }

// bars draws the same bars in two panels, side by side.
func (c *chart) bars(bars []bar, panels [2]panel) {
	const top, left, panelWidth, longestBar, rowHeight, groupGap = 84, 230, 285, 205, 21, 16
	for i, p := range panels {
		var rates []float64
		for _, b := range bars {
			rates = append(rates, h.Median(rounds(p.results, strings.Fields(b.selector), p.unit)))
		}
		x, y := left+i*panelWidth, top
		c.text("bold", x, y+8, p.title)
		for row, b := range bars {
			y += rowHeight
			if b.heading != "" {
				y += groupGap
			}
			if i == 0 {
				c.text("bold", 20, y, b.heading)
				c.text("end", left-10, y, b.label)
			}
			length := int(longestBar * rates[row] / slices.Max(rates))
			c.rect(b.class, x, y-12, length, 15)
			c.text("", x+length+6, y, h.Format(rates[row]))
		}
	}
}

var comparisonBars = []bar{
	{"Add", "Quipu", "quipu", "job=add server=quipu"},
	{"", "Quipu, Redis protocol", "quipu", "job=add-resp server=quipu"},
	{"", "PostgreSQL", "other", "job=add server=postgres"},
	{"", "Redis script", "other", "job=add server=redis"},
	{"Event", "Quipu", "quipu", "job=event server=quipu"},
	{"", "PostgreSQL", "other", "job=event server=postgres"},
	{"", "Redis script", "other", "job=event server=redis"},
	{"Quota consume", "Quipu", "quipu", "job=consume server=quipu"},
	{"", "PostgreSQL", "other", "job=consume server=postgres"},
	{"", "Redis script", "other", "job=consume server=redis"},
}

// comparisonChart draws the results of the scenarios single and batched.
func comparisonChart(single, batched string) string {
	c := newChart(365, "Durable, deduplicated writes per second",
		"One node each. Longer is better. Each panel has its own scale.")
	c.bars(comparisonBars, [2]panel{{"Single requests", single, "ops/s"}, {"Batches of 100", batched, "ops/s"}})
	return c.finish()
}

var scalingBars = []bar{
	{"64 tenants", "1 node", "quipu", "tenants=64 nodes=1"},
	{"", "2 nodes", "quipu", "tenants=64 nodes=2"},
	{"", "4 nodes", "quipu", "tenants=64 nodes=4"},
	{"", "8 nodes", "quipu", "tenants=64 nodes=8"},
	{"One tenant", "1 node", "quipu", "tenants=1 nodes=1"},
	{"", "2 nodes", "quipu", "tenants=1 nodes=2"},
	{"", "4 nodes", "quipu", "tenants=1 nodes=4"},
	{"", "8 nodes", "quipu", "tenants=1 nodes=8"},
}

// scalingChart draws the results of the scenario scaling.
func scalingChart(results string) string {
	c := newChart(307, "Events per second on Cassandra, by number of nodes",
		fmt.Sprintf("Each node has %d%% of a core. Longer is better. Each panel has its own scale.", nodeCPUPercent))
	c.bars(scalingBars, [2]panel{
		{"Single requests", results, "single-ops/s"},
		{"Batches of 100", results, "batched-ops/s"},
	})
	return c.finish()
}

// failoverChart draws the throughput while the leader is killed, in the round with the median stall.
func failoverChart(results string) string {
	keys := []string{"fault=kill", "node=leader"}
	stalls := rounds(results, keys, "stall-ms")
	stall := slices.Sorted(slices.Values(stalls))[len(stalls)/2]
	rates := make([]float64, totalSamples)
	for i := range rates {
		rates[i] = rounds(results, keys, sampleUnit(i))[slices.Index(stalls, stall)]
	}

	const left, top, width, height = 75, 90, 690, 190
	const bottom = top + height
	step := axisStep(slices.Max(rates))
	ceiling := math.Ceil(slices.Max(rates)/step) * step
	x := func(sample int) int { return left + width*sample/totalSamples }
	y := func(rate float64) int { return bottom - int(height*rate/ceiling) }

	c := newChart(bottom+40, "Adds per second while the leader is killed",
		fmt.Sprintf("Three nodes behind HAProxy. The slowest add took %s ms, and each add was counted once.",
			h.Format(stall)))
	for rate := 0.0; rate <= ceiling; rate += step {
		c.rect("grid", left, y(rate), width, 1)
		c.text("end", left-8, y(rate)+5, h.Format(rate))
	}
	const perSecond = int(time.Second / sampleInterval)
	for i := 0; i <= totalSamples; i += perSecond {
		c.text("middle", x(i), bottom+22, fmt.Sprint((i-samplesBeforeFault)/perSecond, " s"))
	}
	c.rect("other", x(samplesBeforeFault), top-8, 1, height+8)
	c.text("middle bold", x(samplesBeforeFault), top-14, "kill -9")
	var points []string
	for i, rate := range rates {
		points = append(points, fmt.Sprintf("%d,%d %d,%[2]d", x(i), y(rate), x(i+1)))
	}
	fmt.Fprintf(c, "<polyline points=%q/>\n", strings.Join(points, " "))
	return c.finish()
}

// axisStep returns a round distance between grid lines, such that at most five steps reach the maximum.
func axisStep(maximum float64) float64 {
	for power := 1.0; ; power *= 10 {
		for _, step := range []float64{power, 2 * power, 5 * power} {
			if 5*step >= maximum {
				return step
			}
		}
	}
}
