import type { Collector, GivenLabels, Metric, Registry } from './client.js';
import { type Kind, stringLabels } from './format.js';
import type { Series, Writer } from './writer.js';

/** The client's default metrics set these counters in the function `collect` of a third one. */
const COLLECTED_ELSEWHERE = /process_cpu_(system_)?seconds_total$/;

const tracked = new WeakMap<Collector, PersistedMetric>();

/** Starts to persist a metric that is being constructed. */
export function track(metric: Metric, kind: Kind, writer: Writer): void {
  if (!COLLECTED_ELSEWHERE.test(metric.name)) tracked.set(metric, new PersistedMetric(metric, kind, writer));
}

/**
 * Returns undefined if a metric is not persisted. One with `collect` is not, because that function usually copies a
 * total from elsewhere, which would count again at every scrape.
 */
export function persisted(metric: Collector): PersistedMetric | undefined {
  return metric.collect ? undefined : tracked.get(metric);
}

/** Connects a metric of the client to its series in this thread's file. */
export class PersistedMetric {
  readonly kind: Kind;
  /** The first registry that the metric was added to. */
  registry: Registry | undefined;

  readonly #metric: Metric;
  /** An OpenMetrics registry removes "_total" from the name of a counter at the first scrape. */
  readonly #declaredName: string;
  readonly #writer: Writer;
  readonly #series = new Map<string, Series>();
  #bounds: number[] | undefined;

  constructor(metric: Metric, kind: Kind, writer: Writer) {
    this.kind = kind;
    this.#metric = metric;
    this.#declaredName = metric.name;
    this.#writer = writer;
  }

  get hasSeries(): boolean {
    return this.#series.size > 0;
  }

  /** The names that its series can have in the files. A counter may have counted before its format was chosen. */
  get names(): string[] {
    return [...new Set([this.#declaredName, this.#shownName()])];
  }

  /** A histogram's upper bounds in ascending order, without +Inf. */
  get bounds(): number[] {
    this.#bounds ??= [...new Set(this.#metric.upperBounds?.map(Number))].filter(Number.isFinite).sort((a, b) => a - b);
    return this.#bounds;
  }

  /** Saves an increment or an observation. */
  record(labels: GivenLabels, value: number): void {
    this.#writer.record(this.#find(labels), value);
  }

  /** Saves a series, with zeros if it is new. */
  create(labels: GivenLabels): void {
    this.#find(labels);
    this.#writer.save();
  }

  #find(labels: GivenLabels): Series {
    const { labelNames, help } = this.#metric;
    let id = '';
    for (const name of labelNames) {
      const value = labels[name];
      const text = `${value}`;
      id += value === undefined ? ',' : `${text.length}:${text}`;
    }
    let series = this.#series.get(id);
    if (!series) {
      series = this.#writer.series({
        metric: this.#declaredName,
        name: this.#shownName(),
        help: `${help}`,
        labels: stringLabels(labels, labelNames),
        bounds: this.bounds,
      });
      this.#series.set(id, series);
    }
    return series;
  }

  #shownName(): string {
    const name = this.#declaredName;
    const isOpenMetrics = this.registry?.contentType.startsWith('application/openmetrics-text');
    return this.kind === 'counter' && isOpenMetrics && !name.endsWith('_total') ? `${name}_total` : name;
  }
}
