// Makes a registry's text show the directory's totals for each persisted metric. Quantiles and exemplars are not in the
// files, and come from the client.
import { type Client, type Collector, type Family, mapResult, type Registry, type Sample } from './client.js';
import type { Directory } from './directory.js';
import { equalLabels, includesLabels, type Kind, type Labels, stringLabels } from './format.js';
import { persisted } from './metric.js';
import type { Total } from './totals.js';

/** Says which totals a metric shows, and how. */
export interface View {
  kind: Kind;
  names: string[];
  bounds: number[];
  /** The default labels of the registry that shows the totals. */
  defaultLabels: Labels;
  /** The default labels that the totals must have in the files. They include those of the metric's other registries. */
  savedLabels: Labels;
  /** A sum over workers also takes totals that have further default labels, such as a worker's ID. */
  isAggregated: boolean;
}

/** The views of the sums over workers, which are not metrics of this thread. */
export const aggregatedViews = new WeakMap<object, View>();

export function viewOf(metric: Collector, registry: Registry): View | undefined {
  const state = persisted(metric);
  if (!state) return aggregatedViews.get(metric);
  // The service may have changed the object that it passed to setDefaultLabels.
  state.updateDefaultLabels(registry);
  const { kind, names, bounds } = state;
  const defaultLabels = stringLabels(registry._defaultLabels);
  return { kind, names, bounds, defaultLabels, savedLabels: state.defaultLabels, isAggregated: false };
}

function totalsOf({ kind, names, savedLabels, isAggregated }: View, directory: Directory): Total[] {
  const matches = isAggregated ? includesLabels : equalLabels;
  const totals = names.flatMap((name) => directory.totals[kind].named(name));
  return totals.filter((total) => matches(total.defaultLabels, savedLabels));
}

export function patchText({ Registry: { prototype } }: Client, directory: Directory): void {
  const { metrics, getMetricsAsString } = prototype;

  // The method metrics calls getMetricsAsString for every metric before it returns. One reading serves them all.
  let isFresh = false;
  prototype.metrics = function () {
    // This comes before the reading, because it can add entries.
    for (const metric of this.getMetricsAsArray()) persisted(metric)?.updateDefaultLabels(this);
    directory.refresh();
    isFresh = true;
    try {
      return metrics.call(this);
    } finally {
      isFresh = false;
    }
  };

  prototype.getMetricsAsString = function (metric) {
    const view = metric && viewOf(metric, this);
    if (!view) return getMetricsAsString.call(this, metric);
    if (!isFresh) directory.refresh();
    const withTotals = (own: Family) => {
      const totals = totalsOf(view, directory);
      return totals.length > 0 ? { ...own, values: samples(view, totals, own) } : own;
    };
    const get = () => mapResult(metric.getForPromString?.() ?? metric.get(), withTotals);
    return getMetricsAsString.call(this, { name: metric.name, get });
  };
}

interface ShownSeries {
  labels: Labels;
  /** A counter's value, or the sum of the observations. It is undefined if the series has only quantiles. */
  value?: number;
  /** The counts of the view's buckets and of +Inf. They are not cumulative. */
  counts: number[];
  quantiles: Sample[];
  /** By the label le, which is undefined for a counter. */
  exemplars: Map<unknown, unknown>;
}

function samples(view: View, totals: Total[], own: Family): Sample[] {
  const { kind, bounds, defaultLabels } = view;
  const all = new Map<string, ShownSeries>();
  const find = (given: Labels) => {
    const labels = { ...given, ...defaultLabels, ...given };
    // To Prometheus, an empty label is the same as none. Showing both would be a duplicate sample.
    const names = Object.keys(labels).filter((name) => labels[name] !== '');
    return all.getOrInsertComputed(JSON.stringify(labels, names.sort()), () => {
      return { labels, counts: new Array(bounds.length + 1).fill(0), quantiles: [], exemplars: new Map() };
    });
  };

  for (const { labels, bound, value } of totals) {
    const series = find(labels);
    series.value ??= 0;
    if (bound === undefined) {
      series.value += value;
    } else {
      // An earlier run may have had other buckets. Its counts go to the first bucket that is sure to contain them.
      const found = bounds.findIndex((current) => bound <= current);
      (series.counts[found < 0 ? bounds.length : found] as number) += value;
    }
  }
  for (const sample of own.values) {
    if (kind === 'summary' && sample.labels?.quantile !== undefined) {
      const { quantile, ...labels } = sample.labels;
      const series = find(stringLabels(labels));
      if (series.quantiles.some((other) => other.labels?.quantile === quantile)) continue;
      series.quantiles.push({ labels: { quantile, ...series.labels }, value: sample.value });
    } else if (sample.exemplar) {
      const le = kind === 'histogram' ? sample.labels?.le : undefined;
      find(stringLabels(sample.sharedLabels ?? sample.labels ?? {})).exemplars.set(le, sample.exemplar);
    }
  }
  return [...all.values()].flatMap((series) => seriesSamples(view, own.name, series));
}

function seriesSamples({ kind, bounds }: View, name: string, series: ShownSeries): Sample[] {
  const { labels, value, counts, quantiles, exemplars } = series;
  if (value === undefined) return quantiles;
  if (kind === 'counter') return [{ labels, value, exemplar: exemplars.get(undefined) }];

  let count = 0;
  const buckets = counts.map((inBucket, i): Sample => {
    const le = bounds[i] ?? '+Inf';
    count += inBucket;
    return { metricName: `${name}_bucket`, labels: { le, ...labels }, value: count, exemplar: exemplars.get(le) };
  });
  return [
    ...(kind === 'histogram' ? buckets : quantiles),
    { metricName: `${name}_sum`, labels, value },
    { metricName: `${name}_count`, labels, value: count },
  ];
}
