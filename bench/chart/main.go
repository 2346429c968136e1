// Command chart draws the results of bench/resp as an SVG bar chart of median throughput.
//
//	go run ./bench/chart <bench/results/resp.jsonl >docs/benchmarks.svg
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"io"
	"log"
	"os"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	"github.com/quipudb/quipu/bench/internal/measure"
)

// Layout, in pixels.
const (
	chartWidth  = 720
	labelWidth  = 230
	maxBarWidth = 400
	rowHeight   = 22
)

// servers lists the servers to draw, in order.
var servers = []struct{ name, label, color string }{
	{"quipu", "Quipu, 1 node", "#1f6feb"},
	{"leader", "Quipu, 3 nodes on one machine", "#79b8ff"},
	{"redis-fsync", "Redis, appendfsync always", "#6e7781"},
	{"redis-memory", "Redis, no persistence", "#c4cad1"},
}

// A panel is the group of bars for one load.
type panel struct {
	title string
	rates map[string][]float64 // by server name, one value per round
}

func main() {
	panels, err := readPanels(os.Stdin)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Print(render(panels))
}

// readPanels reads JSON lines and groups them by load, in order of first appearance.
func readPanels(r io.Reader) ([]panel, error) {
	var panels []panel
	for decoder := json.NewDecoder(r); decoder.More(); {
		var run struct {
			Server                string
			Connections, Pipeline int
			PerSecond             float64
		}
		if err := decoder.Decode(&run); err != nil {
			return nil, fmt.Errorf("read results: %w", err)
		}
		title := fmt.Sprintf("INCR per second (connections: %d, pipeline depth: %d)", run.Connections, run.Pipeline)
		i := slices.IndexFunc(panels, func(p panel) bool { return p.title == title })
		if i < 0 {
			i = len(panels)
			panels = append(panels, panel{title, make(map[string][]float64)})
		}
		panels[i].rates[run.Server] = append(panels[i].rates[run.Server], run.PerSecond)
	}
	if len(panels) == 0 {
		return nil, errors.New("no results on standard input")
	}
	return panels, nil
}

// render returns the SVG document. Each panel is scaled to its own longest bar.
func render(panels []panel) string {
	var body strings.Builder
	y := 0
	for _, p := range panels {
		y += rowHeight * 3 / 2
		fmt.Fprintf(&body, `<text x="12" y="%d" font-weight="bold">%s</text>`+"\n", y, html.EscapeString(p.title))
		maxRate := 0.0
		for _, s := range servers {
			maxRate = max(maxRate, measure.Median(p.rates[s.name]))
		}
		for _, s := range servers {
			rate := measure.Median(p.rates[s.name])
			if rate == 0 {
				continue
			}
			y += rowHeight
			width := int(maxBarWidth * rate / maxRate)
			fmt.Fprintf(&body, `<text x="12" y="%d">%s</text>`, y, s.label)
			fmt.Fprintf(&body, `<rect x="%d" y="%d" width="%d" height="16" fill="%s"/>`, labelWidth, y-13, width, s.color)
			fmt.Fprintf(&body, `<text x="%d" y="%d">%s</text>`+"\n", labelWidth+width+6, y, humanize.Comma(int64(rate)))
		}
	}
	const document = `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" font-size="13">
<rect width="100%%" height="100%%" fill="white"/>
%s</svg>
`
	return fmt.Sprintf(document, chartWidth, y+rowHeight, body.String())
}
