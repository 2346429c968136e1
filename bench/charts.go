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

// comparisonBars lists the bars of each panel. The first bar of a job has its heading.
var comparisonBars = []struct{ heading, label, class, selector string }{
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

// comparisonChart draws the results of the scenarios single and batched side by side.
func comparisonChart(single, batched string) string {
	const top, left, panelWidth, longestBar, rowHeight, jobGap = 84, 230, 285, 205, 21, 16
	c := newChart(365, "Durable, deduplicated writes per second",
		"One node each. Longer is better. Each panel has its own scale.")
	for i, panel := range []struct{ title, results string }{{"Single requests", single}, {"Batches of 100", batched}} {
		var rates []float64
		for _, bar := range comparisonBars {
			rates = append(rates, h.Median(rounds(panel.results, strings.Fields(bar.selector), "ops/s")))
		}
		x, y := left+i*panelWidth, top
		c.text("bold", x, y+8, panel.title)
		for row, bar := range comparisonBars {
			y += rowHeight
			if bar.heading != "" {
				y += jobGap
			}
			if i == 0 {
				c.text("bold", 20, y, bar.heading)
				c.text("end", left-10, y, bar.label)
			}
			length := int(longestBar * rates[row] / slices.Max(rates))
			c.rect(bar.class, x, y-12, length, 15)
			c.text("", x+length+6, y, h.Format(rates[row]))
		}
	}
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
