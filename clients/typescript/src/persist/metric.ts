import type { Collector, GivenLabels, Metric, Registry } from './client.js';
import { equalLabels, includesLabels, type Kind, type Labels, stringLabels } from './format.js';
import type { Series, Writer } from './writer.js';

const tracked = new WeakMap<Collector, PersistedMetric>();

/** Starts to persist a metric, unless that has been done. */
export function track(metric: Metric, kind: Kind, writer: Writer): void {
  if (!isProcessCpu(metric)) tracked.getOrInsertComputed(metric, () => new PersistedMetric(metric, kind, writer));
}

/** Finds the two default metrics that the function `collect` of a third one sets. Their names can have a prefix. */
function isProcessCpu({ name, help }: Metric): boolean {
  return /process_cpu_(system_)?seconds_total$/.test(name) && /^Total (user and )?system CPU time/.test(help);
}

/**
 * Returns undefined if a metric is not persisted. One with `collect` is not, because that function usually copies a
 * total from elsewhere, which would count again at every scrape.
 */
export function persisted(metric: Collector): PersistedMetric | undefined {
  return metric.collect ? undefined : tracked.get(metric);
}

/** A tree with one level per label. Walking it is faster than joining the values into a key at each increment. */
interface LabelNode {
  children: Map<string | number | undefined, LabelNode> | undefined;
  series: Series | undefined;
}

const newNode = (): LabelNode => ({ children: undefined, series: undefined });

function* walk(node: LabelNode): Generator<LabelNode> {
  yield node;
  for (const child of node.children?.values() ?? []) yield* walk(child);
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
  readonly #root = newNode();
  #bounds: number[] | undefined;
  /** The registries that give it default labels. If they disagree on a value, the first one wins. */
  readonly #labelSources = new Set<Registry>();
  #defaultLabels: Labels = {};

  constructor(metric: Metric, kind: Kind, writer: Writer) {
    this.kind = kind;
    this.#metric = metric;
    this.#declaredName = metric.name;
    this.#writer = writer;
  }

  get hasSeries(): boolean {
    return this.#root.children !== undefined || this.#root.series !== undefined;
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

  /** The default labels with which its increments are saved. */
  get defaultLabels(): Labels {
    return this.#defaultLabels;
  }

  /** Takes the current default labels of a registry that holds the metric. */
  updateDefaultLabels(registry: Registry): void {
    // A service may create a merged registry for each scrape. Keeping them all would be a leak.
    const names = Object.keys(stringLabels(registry._defaultLabels));
    if (names.some((name) => !Object.hasOwn(this.#defaultLabels, name))) this.#labelSources.add(registry);

    let labels: Labels = {};
    for (const source of this.#labelSources) labels = { ...stringLabels(source._defaultLabels), ...labels };
    if (!equalLabels(labels, this.#defaultLabels)) this.#relabel(labels);
  }

  // A service may count before it sets its default labels, so a label that is added also applies to this metric's
  // earlier increments. If a label changes or is removed, they stay with the labels that they had.
  #relabel(defaultLabels: Labels): void {
    const onlyAdds = includesLabels(defaultLabels, this.#defaultLabels);
    this.#defaultLabels = defaultLabels;
    for (const node of walk(this.#root)) {
      const previous = node.series;
      if (!previous) continue;
      node.series = this.#writer.series({ ...previous.description, defaultLabels });
      if (onlyAdds) this.#writer.move(previous, node.series);
    }
    if (this.hasSeries) this.#writer.save();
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
    let node = this.#root;
    for (const name of labelNames) {
      const value = labels[name];
      const isPlain = typeof value === 'string' || typeof value === 'number' || value === undefined;
      node.children ??= new Map();
      node = node.children.getOrInsertComputed(isPlain ? value : `${value}`, newNode);
    }
    node.series ??= this.#writer.series({
      metric: this.#declaredName,
      name: this.#shownName(),
      help: `${help}`,
      labels: stringLabels(labels, labelNames),
      defaultLabels: this.#defaultLabels,
      bounds: this.bounds,
    });
    return node.series;
  }

  #shownName(): string {
    const name = this.#declaredName;
    const isOpenMetrics = this.registry?.contentType.startsWith('application/openmetrics-text');
    return this.kind === 'counter' && isOpenMetrics && !name.endsWith('_total') ? `${name}_total` : name;
  }
}
