// Patches every method through which a client counts. Each patch records only what the client has counted itself, so a
// call that the client rejects saves nothing. Timers need no patch, because they call observe.
import type { Client, GivenLabels, Metric, Observer, Registry } from './client.js';
import type { Directory } from './directory.js';
import type { Kind } from './format.js';
import { persisted, track } from './metric.js';
import { warnOnce } from './warn.js';

export function patchMetrics(client: Client, directory: Directory): void {
  patchLifecycle(client.Counter.prototype, 'counter', directory);
  patchLifecycle(client.Histogram.prototype, 'histogram', directory);
  patchLifecycle(client.Summary.prototype, 'summary', directory);
  patchCounter(client.Counter.prototype);
  patchHistogram(client.Histogram.prototype);
  patchSummary(client.Summary.prototype);
  patchRegistry(client.Registry.prototype);
}

function patchRegistry(prototype: Registry): void {
  const { registerMetric, setDefaultLabels } = prototype;
  prototype.registerMetric = function (metric) {
    registerMetric.call(this, metric);
    const state = persisted(metric);
    if (!state) return;
    state.registry ??= this;
    state.updateDefaultLabels(this);
  };
  prototype.setDefaultLabels = function (labels) {
    setDefaultLabels.call(this, labels);
    for (const metric of this.getMetricsAsArray()) persisted(metric)?.updateDefaultLabels(this);
  };
}

function patchLifecycle(prototype: Metric, kind: Kind, directory: Directory): void {
  const { reset, remove } = prototype;
  prototype.reset = function () {
    reset.call(this);
    // Every constructor calls reset. Afterward, it copies inc or observe to the metric. A metric that has its copy and
    // is not tracked is older than the patch, and keeps calling the original.
    if (!Object.hasOwn(this, 'inc') && !Object.hasOwn(this, 'observe')) track(this, kind, directory.writers[kind]);
    warnIfCounted(this, 'reset');
  };
  prototype.remove = function (...labels) {
    remove.apply(this, labels);
    warnIfCounted(this, 'remove');
  };
}

function warnIfCounted(metric: Metric, method: string): void {
  if (!persisted(metric)?.hasSeries) return;
  warnOnce(
    'reset',
    `${method}() does not lower ${metric.name}, because that metric is persisted. If it copies a total from ` +
      'elsewhere, each copy is added to the earlier ones. In that case give it a collect function, which exempts it.',
  );
}

// Every form of inc calls incWithoutExemplar.
function patchCounter(prototype: Client['Counter']['prototype']): void {
  const { incWithoutExemplar } = prototype;
  prototype.incWithoutExemplar = function (labels, value) {
    const result = incWithoutExemplar.call(this, labels, value);
    const amount = (isObject(labels) ? value : labels) ?? 1;
    // The client accepts NaN, which would spoil the total for good.
    persisted(this)?.record(labelsOrNone(labels), Number.isFinite(amount) ? (amount as number) : 0);
    return result;
  };
}

function patchHistogram(prototype: Client['Histogram']['prototype']): void {
  const { observeWithoutExemplar, updateExemplar, zero } = prototype;
  const record = (metric: Metric, labels: unknown, value: unknown) => {
    const isValueFirst = typeof labels === 'number' && !Number.isNaN(labels);
    persisted(metric)?.record(labelsOrNone(labels), (isValueFirst ? labels : value) as number);
  };
  prototype.observeWithoutExemplar = function (labels, value) {
    observeWithoutExemplar.call(this, labels, value);
    record(this, labels, value);
  };
  // With exemplars, observe counts and then calls this method. The count stays even if the exemplar is not valid.
  prototype.updateExemplar = function (labels, value, exemplarLabels) {
    record(this, labels, value);
    updateExemplar.call(this, labels, value, exemplarLabels);
  };
  prototype.zero = function (labels) {
    zero.call(this, labels);
    persisted(this)?.create(labelsOrNone(labels));
  };
  patchChildren(prototype);
}

function patchSummary(prototype: Client['Summary']['prototype']): void {
  const { observe } = prototype;
  prototype.observe = function (labels, value) {
    observe.call(this, labels, value);
    persisted(this)?.record(labelsOrNone(labels), (value ?? labels) as number);
  };
  patchChildren(prototype);
}

// The function observe in the result of labels() does not call any method of the metric.
function patchChildren(prototype: Observer): void {
  const { labels } = prototype;
  prototype.labels = function (...values) {
    const child = labels.apply(this, values);
    const { observe } = child;
    const given = typeof values[0] === 'object' ? labelsOrNone(values[0]) : nameValues(this.labelNames, values);
    child.observe = (value) => {
      observe(value);
      persisted(this)?.record(given, value);
    };
    return child;
  };
}

function nameValues(names: string[], values: unknown[]): GivenLabels {
  const labels: GivenLabels = {};
  for (const [i, name] of names.entries()) labels[name] = values[i];
  return labels;
}

function isObject(value: unknown): value is GivenLabels {
  return typeof value === 'object' && value !== null;
}

function labelsOrNone(argument: unknown): GivenLabels {
  return isObject(argument) ? argument : {};
}
