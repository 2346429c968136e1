// Line and bar charts, drawn by uPlot.

import {element} from './dom.js';
import uPlot from './third_party/uplot/uPlot.esm.js';

/** The number of series colors in style.css. The last color is gray. */
export const COLORS = 8;

export const swatchClass = color => `swatch color-${color % COLORS}`;

const cssColor = name => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`);
const FONT = '11px system-ui, sans-serif';

/** A chart that fills its container, and follows the container's size and the color scheme until signal aborts. */
export class Chart {
  #container;
  #tooltip = element('div', 'tooltip');
  #plot;
  #data;
  #layout;

  constructor(container, signal) {
    this.#container = container;
    this.#tooltip.hidden = true;
    container.role = 'img';
    container.append(this.#tooltip);
    const observer = new ResizeObserver(() => this.#plot?.setSize(this.#size()));
    observer.observe(container);
    matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => this.#plot?.redraw(), {signal});
    signal.addEventListener('abort', () => {
      observer.disconnect();
      this.#plot?.destroy();
    });
  }

  /**
   * Draws data, which has these fields:
   *
   *   description       the text for screen readers
   *   x, xRange         the ascending x values, and the [min, max] of the axis
   *   xSteps            the allowed distances between ticks
   *   series            [{label, color, values}], with a number or null for each x; values can end early
   *   bars              true for stacked bars, false for lines
   *   partialLast       true if the series' last values are still growing, so that they are drawn paler
   *   formatX, formatY  return the label of a tick
   *   describe(i)       returns the tooltip for x[i] as {title, values}, with one text per series
   */
  draw(data) {
    this.#data = data;
    this.#container.ariaLabel = data.description;
    const values = data.series.map(s => data.x.map((_, i) => s.values[i] ?? null));
    // All bars start at zero, so the longest bars are drawn first.
    const columns = [data.x, ...(data.bars ? stack(values) : values).toReversed()];
    const layout = JSON.stringify([data.bars, data.series.map(s => s.color)]);
    if (layout === this.#layout) return this.#plot.setData(columns);
    this.#layout = layout;
    this.#plot?.destroy();
    this.#tooltip.hidden = true;
    this.#plot = new uPlot(this.#options(), columns, this.#container);
  }

  #size() {
    return {width: this.#container.clientWidth, height: this.#container.clientHeight};
  }

  #options() {
    const {bars, series} = this.#data;
    const axis = {font: FONT, stroke: () => cssColor('muted'), ticks: {show: false}};
    return {
      ...this.#size(),
      padding: [12, 28, 0, 0],
      legend: {show: false},
      cursor: {y: false, drag: {x: false, y: false}, points: {show: !bars && undefined}},
      scales: {x: {time: false, range: () => this.#data.xRange}, y: {range: (_, min, max) => yRange(min, max)}},
      axes: [
        {
          ...axis, size: 30, gap: 9, space: 80, grid: {show: false}, incrs: () => this.#data.xSteps,
          values: (_, ticks) => ticks.map(this.#data.formatX),
        },
        {
          ...axis, size: 60, space: 40, grid: {stroke: () => cssColor('line'), width: 1},
          values: (_, ticks) => ticks.map(this.#data.formatY),
        },
      ],
      series: [{}, ...series.map(s => seriesOptions(s.color, bars)).toReversed()],
      hooks: {setCursor: [plot => this.#showTooltip(plot)], draw: [plot => this.#fadePartial(plot)]},
    };
  }

  /** Paints over the last column. Translucent bars would not do, because those of a stack overlap. */
  #fadePartial(plot) {
    const {partialLast, x, series} = this.#data, {ctx, bbox} = plot;
    const last = series[0]?.values.length - 1;
    if (!partialLast || !(last >= 0)) return;
    const left = last ? plot.valToPos((x[last - 1] + x[last]) / 2, 'x', true) : bbox.left;
    ctx.save();
    Object.assign(ctx, {globalCompositeOperation: 'source-atop', globalAlpha: 0.55, fillStyle: cssColor('surface')});
    ctx.fillRect(left, 0, ctx.canvas.width, bbox.top + bbox.height);
    ctx.restore();
  }

  #showTooltip({cursor, over}) {
    const tooltip = this.#tooltip;
    tooltip.hidden = cursor.idx == null || cursor.idx >= this.#data.x.length;
    if (tooltip.hidden) return;
    const {title, values} = this.#data.describe(cursor.idx);
    tooltip.replaceChildren(element('strong', '', title), ...this.#data.series.flatMap((s, i) =>
      [element('span', swatchClass(s.color), s.label), element('span', 'number', values[i])]));
    const x = over.offsetLeft + cursor.left, gap = 12;
    const fitsRight = x + gap + tooltip.offsetWidth < this.#container.clientWidth;
    tooltip.style.left = `${fitsRight ? x + gap : Math.max(0, x - gap - tooltip.offsetWidth)}px`;
  }
}

function seriesOptions(color, bars) {
  const paint = () => cssColor(`series-${color % COLORS}`);
  if (bars) return {fill: paint, width: 0, paths: uPlot.paths.bars({size: [0.72, 96]}), points: {show: false}};
  return {stroke: paint, width: 2, points: {size: 6, fill: paint, filter: visiblePoints}};
}

/** Returns the indexes of the points to draw, or null for all. A dense line needs only those that have no neighbor. */
function visiblePoints(plot, series, allFit) {
  if (allFit) return null;
  const values = plot.data[series];
  return [...values.keys()].filter(i => values[i] != null && values[i - 1] == null && values[i + 1] == null);
}

/** Returns an axis range that includes zero. */
function yRange(min, max) {
  const low = Math.min(0, min ?? 0), high = Math.max(0, max ?? 0);
  return low === high ? [0, 1] : [low * 1.08, high * 1.08];
}

/** Returns running totals across the series. Positive and negative values stack separately. */
function stack(series) {
  const above = [], below = [];
  return series.map(values => values.map((value, i) => {
    if (!value) return null;
    const totals = value < 0 ? below : above;
    totals[i] = (totals[i] ?? 0) + value;
    return totals[i];
  }));
}
