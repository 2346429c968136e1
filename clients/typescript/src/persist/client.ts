// The parts of prom-client and @prometheus-io/client on which this package relies. Some are not in their public types.

/** Labels as the service passes them. The client converts their values to strings when it shows them. */
export type GivenLabels = Record<string, unknown>;

/** The fork @platformatic/prom-client, which fastify-metrics prefers if it is installed, avoids promises where it can. */
type Eventually<T> = T | Promise<T>;

/** Converts a result. It returns a promise only if the client did. */
export function mapResult<T, U>(result: Eventually<T>, convert: (value: T) => U): Eventually<U> {
  return result instanceof Promise ? result.then(convert) : convert(result);
}

export interface Sample {
  /** Defaults to the name of the metric. */
  metricName?: string;
  labels?: GivenLabels;
  /** The labels that all samples of a histogram's series have. */
  sharedLabels?: GivenLabels;
  value: number;
  exemplar?: unknown;
}

/** The samples of a metric at one time. */
export interface Family {
  name: string;
  type: string;
  values: Sample[];
}

/** What a registry holds: a metric, or a sum of the metrics of several workers. */
export interface Collector {
  name: string;
  type?: string;
  aggregator?: string;
  collect?: unknown;
  get(): Eventually<Family>;
  getForPromString?(): Eventually<Family>;
}

export interface Metric extends Collector {
  help: string;
  labelNames: string[];
  upperBounds?: number[];
  reset(): void;
  remove(...labels: unknown[]): void;
}

interface Counter extends Metric {
  incWithoutExemplar(labels?: unknown, value?: unknown): unknown;
}

export interface Observer extends Metric {
  labels(...labels: unknown[]): { observe(value: number): void };
}

interface Histogram extends Observer {
  observeWithoutExemplar(labels: unknown, value?: unknown): void;
  updateExemplar(labels: unknown, value: unknown, exemplarLabels: unknown): void;
  zero(labels: unknown): void;
}

interface Summary extends Observer {
  observe(labels: unknown, value?: unknown): void;
}

export interface Registry {
  contentType: string;
  _defaultLabels: GivenLabels;
  registerMetric(metric: Collector): void;
  setDefaultLabels(labels: GivenLabels): void;
  getMetricsAsArray(): Collector[];
  getMetricsAsJSON(...filter: unknown[]): Eventually<Family[]>;
  getMetricsAsString(metric: Collector): Eventually<string>;
  metrics(): Eventually<string>;
}

export interface Aggregator {
  aggregate(workers: Family[][], contentType?: string): Registry;
}

export interface Client {
  Counter: { prototype: Counter };
  Histogram: { prototype: Histogram };
  Summary: { prototype: Summary };
  Registry: { prototype: Registry } & Partial<Aggregator>;
  AggregatorRegistry: Aggregator;
  register: Registry;
}

const METHODS = {
  Counter: ['incWithoutExemplar', 'reset', 'remove'],
  Histogram: ['observeWithoutExemplar', 'updateExemplar', 'zero', 'labels', 'reset', 'remove'],
  Summary: ['observe', 'labels', 'reset', 'remove'],
  Registry: [
    'registerMetric',
    'setDefaultLabels',
    'getMetricsAsArray',
    'getMetricsAsJSON',
    'getMetricsAsString',
    'metrics',
  ],
};

/** Throws if a module lacks a method that must be patched. A client that is patched in part would show wrong values. */
export function checkClient(exports: unknown): Client {
  const classes = exports as Record<string, { prototype?: Record<string, unknown> } | undefined>;
  for (const [name, methods] of Object.entries(METHODS)) {
    const missing = methods.find((method) => typeof classes[name]?.prototype?.[method] !== 'function');
    if (missing) throw new Error(`it has no method ${name}.${missing}`);
  }
  const client = exports as Client;
  if (!client.AggregatorRegistry?.aggregate) throw new Error('it has no method AggregatorRegistry.aggregate');
  if (!client.register?._defaultLabels) throw new Error('its registry has no property _defaultLabels');
  return client;
}
