package main

import (
	"fmt"
	"slices"
	"strings"

	h "github.com/quipudb/quipu/bench/internal/harness"
)

// featureLabels holds the labels of the interfaces and the peers.
var featureLabels = map[string]string{
	"http": "HTTP", "resp": "Redis protocol", "otlp": "OTLP", "cli": "CLI",
	"go": "Go", "python": "Python", "typescript": "TypeScript",
	string(redisPeer): "Redis", string(postgresPeer): "PostgreSQL", string(awkPeer): "awk",
}

// A featureRow holds the results of one job. Its slices have a value for each of sizeFactors.
type featureRow struct {
	label, via, peer string
	size             int
	costs            []float64 // in microseconds per unit
	ratios           []float64 // to the peer's costs; nil without a peer
}

func (r featureRow) growth() float64 { return r.costs[1] / r.costs[0] }

func (r featureRow) worstRatio() float64 { return slices.Max(append([]float64{0}, r.ratios...)) }

// featureRows returns the rows of the jobs that have results at both sizes, and the jobs whose results are incomplete.
func featureRows(list []feature, results string) (rows []featureRow, incomplete []string) {
	for _, f := range list {
		for _, j := range f.jobs {
			costs := func(kind serverKind) (values []float64) {
				for _, factor := range sizeFactors {
					value, ok := cell(results, append(strings.Split(f.jobKeys(j)+"/"+siteKeys(factor, kind), "/"), totalUnit))
					if !ok {
						return nil
					}
					values = append(values, value)
				}
				return values
			}
			row := featureRow{label: j.label, via: featureLabels[j.via], size: f.size, costs: costs(f.server)}
			peerCosts := costs(f.peer)
			if row.costs == nil || j.peer != nil && peerCosts == nil {
				incomplete = append(incomplete, f.jobKeys(j))
			}
			if row.costs == nil {
				continue
			}
			for i, cost := range peerCosts {
				row.peer, row.ratios = featureLabels[string(f.peer)], append(row.ratios, row.costs[i]/cost)
			}
			rows = append(rows, row)
		}
	}
	return rows, incomplete
}

// featuresBlock returns the page's block for recorded results, which must be complete.
func featuresBlock(list []feature, results string) (string, error) {
	rows, incomplete := featureRows(list, results)
	if len(incomplete) > 0 {
		return "", fmt.Errorf("no results match %q", incomplete)
	}
	return fmt.Sprintf("These results were recorded at commit `%.8s`, with the seed %s, on %s cores.\n\n%s",
		header(results, "commit"), header(results, "seed"), header(results, "cpus"), renderFeatures(rows)), nil
}

// summarizeFeatures returns the table of a run, which may have covered only some jobs.
func summarizeFeatures(results string) string {
	rows, _ := featureRows(featureList, results)
	return renderFeatures(rows)
}

// renderFeatures returns the table in Markdown, followed by its worst figures. Without rows, it returns nothing.
func renderFeatures(rows []featureRow) string {
	if len(rows) == 0 {
		return ""
	}
	short := func(x float64) string { return h.Format(h.Round(x, 2)) }
	var out strings.Builder
	out.WriteString("| Job | Interface | Usual size | CPU per unit, µs | At 10× | Growth | Peer | Ratio | At 10× |\n" +
		"|---|---|--:|--:|--:|--:|---|--:|--:|\n")
	worst, steepest, compared, costly := rows[0], rows[0], 0, 0
	for _, r := range rows {
		fmt.Fprintf(&out, "| %s | %s | %s | %s | %s | %s |", r.label, r.via, h.Format(float64(r.size)),
			short(r.costs[0]), short(r.costs[1]), short(r.growth()))
		if r.ratios == nil {
			out.WriteString(" | | |\n")
		} else {
			fmt.Fprintf(&out, " %s | %s | %s |\n", r.peer, short(r.ratios[0]), short(r.ratios[1]))
			compared++
		}
		if r.worstRatio() > 5 {
			costly++
		}
		if r.worstRatio() > worst.worstRatio() {
			worst = r
		}
		if r.growth() > steepest.growth() {
			steepest = r
		}
	}
	out.WriteString("\n")
	if compared > 0 {
		fmt.Fprintf(&out, "- **At worst, Quipu needs %s times the CPU time of its peer**, %s:\n  %s (%s).\n",
			short(worst.worstRatio()), worst.peer, worst.label, worst.via)
		fmt.Fprintf(&out, "- Jobs that cost over five times as much as their peer, at either size: %d of %d.\n",
			costly, compared)
	}
	fmt.Fprintf(&out, "- The largest growth is %s: %s (%s).\n", short(steepest.growth()), steepest.label, steepest.via)
	return out.String()
}
