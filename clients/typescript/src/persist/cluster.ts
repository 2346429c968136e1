// Makes the sum over workers show the directory's totals too.
//
// In a cluster, each worker sends the result of getMetricsAsJSON to the primary, which passes those to aggregate and
// shows the resulting registry. The primary may have no metrics of its own. So a worker adds a report to each persisted
// metric, from which the primary learns what to show. Worker threads work in the same way.
import { isMainThread } from 'node:worker_threads';
import { type Aggregator, type Client, type Family, mapResult, type Registry } from './client.js';
import type { Directory } from './directory.js';
import type { Labels } from './format.js';
import { persisted } from './metric.js';
import { aggregatedViews, type View, viewOf } from './show.js';
import type { Entry } from './writer.js';

interface Report {
  view: View;
  fileName: string;
  /** The worker's own entries. If the directory fails, the primary has no other way to get them. */
  entries: Entry[];
}

type ReportedFamily = Family & { quipu?: Report };

const isWorker = !isMainThread || process.send !== undefined;

export function patchAggregation(client: Client, directory: Directory): void {
  addReports(client.Registry.prototype, directory);
  // The successor of prom-client has moved aggregate to Registry.
  readReports(client.Registry.aggregate ? (client.Registry as Aggregator) : client.AggregatorRegistry, directory);
}

function addReports(prototype: Registry, directory: Directory): void {
  const { getMetricsAsJSON } = prototype;
  prototype.getMetricsAsJSON = function (...filter) {
    return mapResult(getMetricsAsJSON.apply(this, filter), (families) => {
      const metrics = new Map(this.getMetricsAsArray().map((metric) => [metric.name, metric]));
      for (const family of families) {
        const metric = metrics.get(family.name);
        const view = metric && persisted(metric) && viewOf(metric, this);
        // Only a worker's report must survive serialization. Elsewhere, the service's JSON stays as it was.
        if (view) Object.defineProperty(family, 'quipu', { value: report(view, directory), enumerable: isWorker });
      }
      return families;
    });
  };
}

function report(view: View, directory: Directory): Report {
  const writer = directory.writers[view.kind];
  const entries = isWorker ? view.names.flatMap((name) => writer.entries(name)) : [];
  return { view, fileName: writer.fileName, entries };
}

function readReports(aggregator: Aggregator, directory: Directory): void {
  const { aggregate } = aggregator;
  const defaultLabels = new Map<string, SharedLabels>();
  aggregator.aggregate = function (workers, contentType) {
    const registry = aggregate.call(this, workers, contentType);
    const views = new Map<string, View>();
    for (const family of workers.flat() as ReportedFamily[]) {
      const report = family.quipu;
      if (report) directory.totals[report.view.kind].readEntries(report.fileName, report.entries);
      // The successor also passes in an earlier result, which holds the metrics of workers that have shut down.
      const view = report?.view ?? aggregatedViews.get(family);
      if (!view) continue;
      const shared = defaultLabels.getOrInsertComputed(family.name, () => new SharedLabels());
      views.set(family.name, { ...view, defaultLabels: shared.add(view.defaultLabels) });
    }
    for (const metric of registry.getMetricsAsArray()) {
      const view = views.get(metric.name);
      if (view && (metric.aggregator ?? 'sum') === 'sum') aggregatedViews.set(metric, view);
    }
    return registry;
  };
}

/** The default labels on which all workers have agreed. Others, such as a worker's ID, do not describe a total. */
class SharedLabels {
  readonly #labels = new Map<string, string>();
  readonly #differing = new Set<string>();

  /** Takes the labels of one worker, and returns the shared ones. */
  add(labels: Labels): Labels {
    for (const [name, value] of Object.entries(labels)) {
      if (this.#labels.getOrInsert(name, value) !== value) this.#differing.add(name);
    }
    return Object.fromEntries(this.#labels.entries().filter(([name]) => !this.#differing.has(name)));
  }
}
