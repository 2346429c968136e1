// What a service's own /metrics shows after a restart, and in a cluster.
import assert from 'node:assert/strict';
import { readdirSync, rmSync } from 'node:fs';
import { describe, test } from 'node:test';
import type * as Successor from '@prometheus-io/client';
import { CLIENTS, type Context, encodeFile, Service, samples } from './service.js';

for (const name of CLIENTS) {
  describe(name, { concurrency: 4 }, () => {
    test('in an empty directory, the text and the JSON are the same as without the module', async () => {
      const main = async ({ client }: Context) => {
        const options = { help: 'help', labelNames: ['a'] };
        new client.Counter({ name: 'unused', help: 'help' });
        new client.Counter({ name: 'c', ...options }).inc({ a: '"\n' }, 1.5);
        new client.Histogram({ name: 'h', ...options }).observe({ a: 1 }, 0.3);
        new client.Summary({ name: 's', ...options }).observe({ a: '' }, 4);
        new client.Summary({ name: 'unlabeled', help: 'help' }).observe(4);
        new client.Gauge({ name: 'g', ...options }).set(7);
        return [await client.register.metrics(), await client.register.getMetricsAsJSON()];
      };
      const plain = new Service(name);
      plain.env = {};
      assert.deepEqual(await new Service(name).run(main), await plain.run(main));
    });

    test('the values continue after a kill, with default labels and exemplars', async () => {
      const main = async ({ client, run }: Context) => {
        client.register.setContentType(client.openMetricsContentType as never);
        client.register.setDefaultLabels({ version: 1 });
        const options = { help: 'help', labelNames: ['a'] };
        const counter = new client.Counter({ name: 'c_total', enableExemplars: true, ...options });
        const histogram = new client.Histogram({ name: 'h', buckets: [1], enableExemplars: true, ...options });
        const summary = new client.Summary({ name: 's', percentiles: [0.5], ...options });
        const before = await client.register.metrics();
        const exemplarLabels = { trace: run } as never;
        counter.inc({ labels: { a: 'x' }, exemplarLabels });
        histogram.observe({ labels: { a: 'x' }, value: 2 * run + 1, exemplarLabels });
        summary.observe({ a: 'x' }, 2 * run + 1);
        return { before, after: await client.register.metrics() };
      };
      const service = new Service(name);
      await service.run(main);
      const { before, after } = (await service.run(main)).result;
      assert.deepEqual(samples(before), [
        'c_total{a="x",version="1"} 1',
        'h_bucket{le="1",a="x",version="1"} 1',
        'h_bucket{le="+Inf",a="x",version="1"} 1',
        'h_sum{a="x",version="1"} 1',
        'h_count{a="x",version="1"} 1',
        's_sum{a="x",version="1"} 1',
        's_count{a="x",version="1"} 1',
      ]);
      assert.deepEqual(after.replaceAll(/ \d{10}[.\d]*$/gm, ' TIME').split('\n'), [
        '# HELP c help',
        '# TYPE c counter',
        'c_total{a="x",version="1"} 2 # {trace="1"} 1 TIME',
        '# HELP h help',
        '# TYPE h histogram',
        'h_bucket{le="1",a="x",version="1"} 1',
        'h_bucket{le="+Inf",a="x",version="1"} 2 # {trace="1"} 3 TIME',
        'h_sum{a="x",version="1"} 4',
        'h_count{a="x",version="1"} 2',
        '# HELP s help',
        '# TYPE s summary',
        's{quantile="0.5",a="x",version="1"} 3',
        's_sum{a="x",version="1"} 4',
        's_count{a="x",version="1"} 2',
        '# EOF',
        '',
      ]);
    });

    test('restored files count, also with other buckets, help and labels', async () => {
      const service = new Service(name);
      const old = 'old\nquipu:{"defaultLabels":{"app":"shop"}}';
      const bucket = (le: string, count: number): [unknown, number] => [['h', 'h_bucket', { le }, old], count];
      service.write(
        'metrics/histogram_restored.db',
        encodeFile([
          bucket('+Inf', 1000),
          bucket('1.0', 1),
          bucket('3', 10),
          bucket('9', 100),
          [['h', 'h_sum', {}, old], 5],
        ]),
      );
      service.write(
        'metrics/counter_restored.db',
        encodeFile([
          [['c', 'c_total', { a: '', b: 'y' }, old], 10],
          [['c', 'c_total', { b: 'y', app: 'shop' }, old], 20],
          [['c', 'c_total', { dropped: 'z' }, old], 30],
          [['c', 'c_total', { b: 'y' }, 'no default labels'], 60],
          [['gone', 'gone_total', {}, old], 40],
        ]),
      );
      for (const ignored of ['gauge_all_1.db', '.counter_1.db', 'counter_1.db.tmp']) {
        service.write(`metrics/${ignored}`, encodeFile([[['c', 'c_total', {}, old], 50]]));
      }
      service.write('metrics/counter_2_empty.db', '');
      const { result, warnings } = await service.run(({ client, scrape }) => {
        client.register.setDefaultLabels({ app: 'shop' });
        new client.Counter({ name: 'c_total', help: 'new', labelNames: ['a', 'b'] }).inc({ b: 'y' });
        new client.Histogram({ name: 'h', help: 'new', buckets: [1, 2, 5, Infinity] }).observe(2);
        return scrape();
      });
      assert.deepEqual(result, [
        'c_total{b="y",app="shop"} 31',
        'c_total{dropped="z",app="shop"} 30',
        'h_bucket{le="1",app="shop"} 1',
        'h_bucket{le="2",app="shop"} 2',
        'h_bucket{le="5",app="shop"} 12',
        'h_bucket{le="+Inf",app="shop"} 1112',
        'h_sum{app="shop"} 7',
        'h_count{app="shop"} 1112',
      ]);
      assert.deepEqual(warnings, []);
    });

    test('a cluster counts earlier runs once, and keeps the counts of a killed worker', async () => {
      const main = async ({ client, inCluster }: Context) => {
        const registry = new client.AggregatorRegistry();
        const [first] = await inCluster(2, (id) => {
          client.register.setDefaultLabels({ app: 'shop', worker: id });
          new client.Counter({ name: 'c', help: 'help' }).inc();
          new client.Histogram({ name: 'h', help: 'help', buckets: [] }).observe(2);
          new client.Gauge({ name: 'up', help: 'help' }).set(1);
        });
        const before = await registry.clusterMetrics();
        await first?.kill();
        return [before, await registry.clusterMetrics()];
      };
      const service = new Service(name);
      for (const total of [2, 4]) {
        const totals = [
          `c{app="shop"} ${total}`,
          `h_bucket{le="+Inf",app="shop"} ${total}`,
          `h_sum{app="shop"} ${2 * total}`,
          `h_count{app="shop"} ${total}`,
        ];
        const up = (id: number) => `up{app="shop",worker="${id}"} 1`;
        const { result } = await service.run(main);
        assert.deepEqual(
          result.map((scraped) => samples(scraped).sort()),
          [[...totals, up(1), up(2)].sort(), [...totals, up(2)].sort()],
        );
      }
    });

    test('a cluster without a directory shows what its workers count in memory', async () => {
      const service = new Service(name);
      rmSync(service.directory, { recursive: true });
      const { result } = await service.run(async ({ client, inCluster }) => {
        const registry = new client.AggregatorRegistry();
        const [first] = await inCluster(2, (id) => new client.Counter({ name: 'c', help: 'help' }).inc(id));
        const before = await registry.clusterMetrics();
        await first?.kill();
        return [before, await registry.clusterMetrics()];
      });
      assert.deepEqual(result.map(samples), [['c 3'], ['c 3']]);
    });

    test("a worker's report replaces the outdated values of its file", async () => {
      const { result } = await new Service(name).run(async ({ client, inCluster }) => {
        const registry = new client.AggregatorRegistry();
        await inCluster(1, () => {
          const summary = new client.Summary({ name: 's', help: 'help', percentiles: [] });
          summary.observe(1);
          require('node:fs').writeSync = () => {
            throw new Error('EROFS');
          };
          summary.observe(2);
        });
        return registry.clusterMetrics();
      });
      assert.deepEqual(samples(result), ['s_sum 3', 's_count 2']);
    });
  });
}

describe('the successor of prom-client', { concurrency: 4 }, () => {
  test('counts the primary, and a worker that has shut down, once', async () => {
    const { result } = await new Service('@prometheus-io/client').run(async ({ client, inCluster }) => {
      const registry = new (client as unknown as typeof Successor).ClusterRegistry();
      const counter = new client.Counter({ name: 'c', help: 'help' });
      counter.inc();
      await inCluster(1, () => {
        counter.inc(10);
        new client.Counter({ name: 'only_worker', help: 'help' }).inc(5);
        return (registry as unknown as { shutdown(): Promise<void> }).shutdown();
      });
      return registry.clusterMetrics();
    });
    assert.deepEqual(samples(result), ['c 12', 'only_worker 5']);
  });

  test('adds up worker threads, each with a file of its own', async () => {
    const main = async ({ client, until }: Context) => {
      const { Worker } = require('node:worker_threads');
      const { WorkerRegistry } = client as unknown as typeof Successor;
      const registry = new WorkerRegistry();
      const source = `
        const client = require('@prometheus-io/client');
        new client.Counter({ name: 'c', help: 'help' }).inc();
        new client.WorkerRegistry();
        setInterval(() => {}, 1000);`;
      for (let i = 0; i < 2; i++) new Worker(source, { eval: true });
      await until(() => (WorkerRegistry as unknown as { workerCount(): number }).workerCount() === 2);
      return registry.workerMetrics();
    };
    const service = new Service('@prometheus-io/client');
    assert.deepEqual(samples((await service.run(main)).result), ['c 2']);
    assert.deepEqual(samples((await service.run(main)).result), ['c 4']);
    assert.equal(readdirSync(service.directory).length, 4);
  });
});

describe('while the service runs', { concurrency: 4 }, () => {
  test("another process's file is read again at each scrape, and its sum can fall", async () => {
    const service = new Service();
    const file = (sum: number, count: number) =>
      encodeFile([
        [['s', 's_sum', {}, ''], sum],
        [['s', 's_count', {}, ''], count],
      ]);
    service.write('metrics/summary_1_a.db', file(5, 1));
    service.write('later.db', file(-2, 2));
    const { result } = await service.run(async ({ client, scrape }) => {
      new client.Summary({ name: 's', help: 'help', percentiles: [] });
      const before = await scrape();
      require('node:fs').renameSync('later.db', 'metrics/summary_1_a.db');
      return [...before, ...(await scrape())];
    });
    assert.deepEqual(result, ['s_sum 5', 's_count 1', 's_sum -2', 's_count 2']);
  });

  test('a merge of the files changes no value', async () => {
    const service = new Service();
    service.write('metrics/counter_1_a.db', encodeFile([[['c', 'c', {}, ''], 5]]));
    const { result } = await service.run(async ({ client, scrape }) => {
      new client.Counter({ name: 'c', help: 'help' }).inc();
      const before = await scrape();
      require('node:fs').renameSync('metrics/counter_1_a.db', 'metrics/counter_restored.db');
      return [...before, ...(await scrape())];
    });
    assert.deepEqual(result, ['c 6', 'c 6']);
  });
});
