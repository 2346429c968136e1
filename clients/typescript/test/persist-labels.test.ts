// A total is shown only under the default labels that its increments had.
import assert from 'node:assert/strict';
import { readdirSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import { CLIENTS, type Context, decodeFile, encodeFile, Service, samples } from './service.js';

/** Merges the files as `quipu run` does at a start: it adds up the entries with equal keys. */
function merge(service: Service): void {
  const sums = new Map<string, Map<string, number>>();
  for (const file of readdirSync(service.directory)) {
    const path = join(service.directory, file);
    const ofKind = sums.getOrInsert(file.slice(0, file.indexOf('_')), new Map());
    for (const [key, value] of decodeFile(readFileSync(path))) {
      assert.deepEqual([key.length, typeof key[3]], [4, 'string']);
      ofKind.set(JSON.stringify(key), (ofKind.get(JSON.stringify(key)) ?? 0) + value);
    }
    rmSync(path);
  }
  for (const [kind, ofKind] of sums) {
    service.write(`metrics/${kind}_restored.db`, encodeFile([...ofKind].map(([key, sum]) => [JSON.parse(key), sum])));
  }
}

for (const name of CLIENTS) {
  describe(name, { concurrency: 4 }, () => {
    test('registries show their own counts, whether they get their labels before or after counting', async () => {
      const main = ({ client, run }: Context) => {
        const count = (labels: object, amount: number) => {
          const registry = new client.Registry();
          if (run === 0) registry.setDefaultLabels(labels);
          new client.Counter({ name: 'c', help: 'help', registers: [registry] }).inc(amount);
          registry.setDefaultLabels(labels);
          return registry;
        };
        const registries = [count({ queue: 'mail' }, 3), count({ queue: 'sms' }, 100), count({}, 1000)];
        return Promise.all(registries.map((registry) => registry.metrics()));
      };
      const service = new Service(name);
      for (const runs of [1, 2, 3]) {
        merge(service);
        assert.deepEqual((await service.run(main)).result.map(samples), [
          [`c{queue="mail"} ${3 * runs}`],
          [`c{queue="sms"} ${100 * runs}`],
          [`c ${1000 * runs}`],
        ]);
        assert.deepEqual(service.saved(), { c: 1103 * runs });
      }
    });

    test('a label that is set after the first counts keeps them, even if the service dies before a scrape', async () => {
      const main = ({ client, run, scrape }: Context) => {
        const histogram = new client.Histogram({ name: 'h', help: 'help', buckets: [1] });
        const summary = new client.Summary({ name: 's', help: 'help', percentiles: [] });
        const observe = (value: number) => {
          histogram.observe(value);
          summary.observe(value);
        };
        if (run < 2) observe(1);
        client.register.setDefaultLabels({ app: 'shop' });
        if (run > 0) observe(10);
        client.register.setDefaultLabels({ app: 'shop', zone: 'a' });
        return run === 2 ? scrape() : [];
      };
      const service = new Service(name);
      await service.run(main);
      await service.run(main);
      merge(service);
      assert.deepEqual((await service.run(main)).result, [
        'h_bucket{le="1",app="shop",zone="a"} 2',
        'h_bucket{le="+Inf",app="shop",zone="a"} 4',
        'h_sum{app="shop",zone="a"} 22',
        'h_count{app="shop",zone="a"} 4',
        's_sum{app="shop",zone="a"} 22',
        's_count{app="shop",zone="a"} 4',
      ]);
      assert.deepEqual(service.saved(), {
        h_sum: 22,
        'h_bucket{le="1"}': 2,
        'h_bucket{le="+Inf"}': 2,
        s_sum: 22,
        s_count: 4,
      });
    });

    test('a new value of a label starts from 0, and an earlier value continues', async () => {
      const { result } = await new Service(name).run(async ({ client, scrape }) => {
        const counter = new client.Counter({ name: 'c', help: 'help' });
        const shown = [];
        for (const version of [1, 2, 1]) {
          client.register.setDefaultLabels({ version });
          shown.push(...(await scrape()));
          counter.inc(5 * version);
        }
        return shown;
      });
      assert.deepEqual(result, ['c{version="1"} 0', 'c{version="2"} 0', 'c{version="1"} 5']);
    });

    test('a metric in several registries shows its counts in each', async () => {
      const main = async ({ client, run, scrape }: Context) => {
        new client.Counter({ name: 'c', help: 'help' }).inc(3);
        const shown = [];
        for (const view of ['a', 'b']) {
          const merged = client.Registry.merge([client.register]);
          merged.setDefaultLabels({ view, run });
          shown.push(await merged.metrics());
        }
        return [...shown, ...(await scrape())];
      };
      const service = new Service(name);
      for (const run of [0, 1]) {
        const { result } = await service.run(main);
        assert.deepEqual(result.flatMap(samples), [`c{view="a",run="${run}"} 3`, `c{view="b",run="${run}"} 3`, 'c 3']);
      }
    });

    test('each worker shows its own counts, and the primary those with the shared labels', async () => {
      const main = async ({ client, run, scrape, inCluster }: Context) => {
        const { readFileSync, writeFileSync } = require('node:fs');
        const registry = new client.AggregatorRegistry();
        await inCluster(3, async (id) => {
          const counter = new client.Counter({ name: 'c', help: 'help' });
          counter.inc(1);
          client.register.setDefaultLabels({ version: run, worker: id });
          counter.inc(9);
          writeFileSync(`shown${id}`, `${await scrape()}`);
        });
        return [...[1, 2, 3].map((id): string => readFileSync(`shown${id}`, 'utf8')), await registry.clusterMetrics()];
      };
      const service = new Service(name);
      for (const run of [0, 1]) {
        assert.deepEqual((await service.run(main)).result.flatMap(samples), [
          ...[1, 2, 3].map((id) => `c{version="${run}",worker="${id}"} 10`),
          `c{version="${run}"} 30`,
        ]);
      }
      assert.deepEqual(service.saved(), { c: 60 });
    });

    test('the sum over workers lacks a label that only some of them have', async () => {
      const { result } = await new Service(name).run(async ({ client, inCluster }) => {
        const registry = new client.AggregatorRegistry();
        await inCluster(2, (id) => {
          if (id === 1) client.register.setDefaultLabels({ role: 'leader' });
          new client.Counter({ name: 'c', help: 'help' }).inc(id);
        });
        return registry.clusterMetrics();
      });
      assert.deepEqual(samples(result), ['c 3']);
    });
  });
}
