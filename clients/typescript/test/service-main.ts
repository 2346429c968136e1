// The part of Service.run that runs in the child process.
import cluster from 'node:cluster';
import { once } from 'node:events';
import { writeSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';
import type * as PromClient from 'prom-client';

export interface Context {
  client: typeof PromClient;
  /** The number of earlier runs of the service. */
  run: number;
  /** Returns the samples of the default registry. */
  scrape(): Promise<string[]>;
  until: typeof until;
  inCluster: typeof inCluster;
}

export function start(client: typeof PromClient, run: number, main: (context: Context) => unknown): void {
  const scrape = async () => samples(await client.register.metrics());
  const result = main({ client, run, scrape, until, inCluster });
  // Node.js prints warnings in a later tick. A function that is not async is killed before anything else can run.
  if (result instanceof Promise) result.then((value) => setImmediate(die, value));
  else die(result);
}

function die(result: unknown): void {
  writeSync(1, JSON.stringify(result ?? null));
  process.kill(process.pid, 'SIGKILL');
}

/** Returns the lines of a scrape that are not comments. */
export function samples(scraped: string): string[] {
  return scraped.split('\n').filter((line) => line !== '' && !line.startsWith('#'));
}

async function until(condition: () => unknown): Promise<void> {
  while (!condition()) await setTimeout(5);
}

/** Starts workers, and returns when each has done its work. In a worker it never returns. They end with the primary. */
async function inCluster(count: number, work: (id: number) => unknown): Promise<{ kill(): Promise<unknown> }[]> {
  if (cluster.worker) {
    await work(cluster.worker.id);
    cluster.worker.send('done');
    return new Promise(() => {});
  }
  const workers = Array.from({ length: count }, async () => {
    const worker = cluster.fork();
    await new Promise((resolve) => worker.on('message', (message) => message === 'done' && resolve(message)));
    const kill = () => {
      worker.process.kill('SIGKILL');
      return once(worker, 'disconnect');
    };
    return { kill };
  });
  return Promise.all(workers);
}
