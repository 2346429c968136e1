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
  const combiners = new Map<string, ViewCombiner>();
  aggregator.aggregate = function (workers, contentType) {
    const registry = aggregate.call(this, workers, contentType);
    const views = new Map<string, View[]>();
    for (const family of workers.flat() as ReportedFamily[]) {
      const report = family.quipu;
      if (report) directory.totals[report.view.kind].readEntries(report.fileName, report.entries);
      // The successor also passes in an earlier result, which holds the metrics of workers that have shut down.
      const view = report?.view ?? aggregatedViews.get(family);
      if (view) views.getOrInsert(family.name, []).push(view);
    }
    for (const metric of registry.getMetricsAsArray()) {
      const workerViews = views.get(metric.name);
      if (!workerViews || (metric.aggregator ?? 'sum') !== 'sum') continue;
      const combiner = combiners.getOrInsertComputed(metric.name, () => new ViewCombiner());
      aggregatedViews.set(metric, combiner.combine(workerViews));
    }
    return registry;
  };
}

/** Turns the workers' views of one metric into the view of their sum. */
class ViewCombiner {
  readonly #defaultLabels = new SharedLabels();
  readonly #savedLabels = new SharedLabels();

  combine(views: View[]): View {
    return {
      ...(views.at(-1) as View),
      defaultLabels: this.#defaultLabels.update(views.map((view) => view.defaultLabels)),
      savedLabels: this.#savedLabels.update(views.map((view) => view.savedLabels)),
      isAggregated: true,
    };
  }
}

/** Finds the default labels on which all workers agree. Others, such as a worker's ID, do not describe a total. */
class SharedLabels {
  readonly #firstValues = new Map<string, string>();
  /** A label stays in here when only one worker is left, because the total still has the counts of the others. */
  readonly #differing = new Set<string>();

  /** Takes the labels of each current worker, and returns the shared ones. */
  update(workers: Labels[]): Labels {
    for (const [name, value] of workers.flatMap((labels) => Object.entries(labels))) {
      if (this.#firstValues.getOrInsert(name, value) !== value) this.#differing.add(name);
    }
    const isShared = (name: string) => !this.#differing.has(name) && workers.every((labels) => name in labels);
    return Object.fromEntries(this.#firstValues.entries().filter(([name]) => isShared(name)));
  }
}
