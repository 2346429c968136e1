// What each way of counting leaves in the files when the process is killed.
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import { CLIENTS, decodeFile, Service } from './service.js';

for (const name of CLIENTS) {
  describe(name, { concurrency: 4 }, () => {
    test('the files have the names and entries that quipu run expects', async () => {
      const service = new Service(name);
      const { result: pid } = await service.run(({ client }) => {
        new client.Counter({ name: 'c_total', help: 'Größe', labelNames: ['code'] }).inc({ code: 200 }, 2);
        new client.Histogram({ name: 'h', help: 'H', buckets: [0.5, 2] }).observe(2);
        new client.Summary({ name: 's', help: 'S' }).observe(-3);
        new client.Gauge({ name: 'g', help: 'G' }).inc();
        return process.pid;
      });
      const files = readdirSync(service.directory).sort();
      assert.deepEqual(
        files.map((file) => file.replace(/_[0-9a-z]+\.db$/, '')),
        [`counter_${pid}`, `histogram_${pid}`, `summary_${pid}`],
      );
      assert.deepEqual(
        files.flatMap((file) => decodeFile(readFileSync(join(service.directory, file)))),
        [
          [['c_total', 'c_total', { code: '200' }, 'Größe'], 2],
          [['h', 'h_sum', {}, 'H'], 2],
          [['h', 'h_bucket', { le: '0.5' }, 'H'], 0],
          [['h', 'h_bucket', { le: '2' }, 'H'], 1],
          [['h', 'h_bucket', { le: '+Inf' }, 'H'], 0],
          [['s', 's_sum', {}, 'S'], -3],
          [['s', 's_count', {}, 'S'], 1],
        ],
      );
    });

    test('every form of inc and observe counts once', async () => {
      const service = new Service(name);
      const { result: timed } = await service.run(({ client }) => {
        const options = { help: 'help', labelNames: ['a'] };
        const counter = new client.Counter({ name: 'c', ...options });
        counter.inc();
        counter.inc(2);
        counter.inc({ a: 1 });
        counter.inc({ a: '1' }, 2);
        counter.labels('1').inc();
        counter.labels({ a: 1 }).inc(0.5);
        counter.inc({ a: 'zero' }, 0);
        const histogram = new client.Histogram({ name: 'h', buckets: [1000], ...options });
        histogram.zero({ a: 'zero' });
        return [histogram, new client.Summary({ name: 's', ...options })].map((metric) => {
          metric.observe(0);
          metric.observe(2000);
          metric.observe({ a: 1 }, 1);
          metric.labels('1').observe(2);
          metric.labels({ a: 1 }).observe(4);
          return (
            metric.startTimer({ a: 't' })() +
            metric.startTimer()({ a: 't' }) +
            Number(metric.labels('t').startTimer()())
          );
        });
      });
      assert.deepEqual(service.saved(), {
        c: 3,
        'c{a="1"}': 4.5,
        'c{a="zero"}': 0,
        h_sum: 2000,
        'h_bucket{le="1000"}': 1,
        'h_bucket{le="+Inf"}': 1,
        'h_sum{a="1"}': 7,
        'h_bucket{a="1",le="1000"}': 3,
        'h_bucket{a="1",le="+Inf"}': 0,
        'h_sum{a="t"}': timed[0],
        'h_bucket{a="t",le="1000"}': 3,
        'h_bucket{a="t",le="+Inf"}': 0,
        'h_sum{a="zero"}': 0,
        'h_bucket{a="zero",le="1000"}': 0,
        'h_bucket{a="zero",le="+Inf"}': 0,
        s_sum: 2000,
        s_count: 2,
        's_sum{a="1"}': 7,
        's_count{a="1"}': 3,
        's_sum{a="t"}': timed[1],
        's_count{a="t"}': 3,
      });
    });

    test('calls with exemplars count once, under the names of OpenMetrics', async () => {
      const service = new Service(name);
      const { result: timed } = await service.run(async ({ client }) => {
        client.register.setContentType(client.openMetricsContentType as never);
        const options = { help: 'help', labelNames: ['a', 'trace'], enableExemplars: true };
        const counters = ['plain', 'suffixed_total'].map((name) => new client.Counter({ name, ...options }));
        const histogram = new client.Histogram({ name: 'h', buckets: [1000], ...options });
        for (const counter of counters) counter.inc({ value: 2, exemplarLabels: { trace: 'x' } });
        await client.register.metrics(); // renames the second counter
        for (const counter of counters) counter.inc({ labels: { a: 1 } });
        histogram.observe({ value: 2000, exemplarLabels: { trace: 'x' } } as never);
        histogram.labels({ a: 1 }).observe(1);
        return 1 + histogram.startTimer({ a: 1 }, { trace: 'x' })();
      });
      assert.deepEqual(service.saved(), {
        plain_total: 2,
        'plain_total{a="1"}': 1,
        suffixed_total: 2,
        'suffixed_total{a="1"}': 1,
        h_sum: 2000,
        'h_bucket{le="1000"}': 0,
        'h_bucket{le="+Inf"}': 1,
        'h_sum{a="1"}': timed,
        'h_bucket{a="1",le="1000"}': 2,
        'h_bucket{a="1",le="+Inf"}': 0,
      });
    });

    test('a call that the client rejects counts nothing, and NaN spoils no total', async () => {
      const service = new Service(name);
      await service.run(({ client }) => {
        const { throws } = require('node:assert');
        const options = { help: 'help', labelNames: ['a'] as string[] };
        const counter = new client.Counter({ name: 'c', ...options });
        throws(() => counter.inc(-1), /decrease/);
        throws(() => counter.inc(Infinity), /not a valid number/);
        throws(() => counter.inc({ b: 1 }), /not included/);
        throws(() => counter.labels({ b: 1 }).inc(), /not included/);
        for (const type of [client.Histogram, client.Summary]) {
          const metric = new type({ name: type.name, ...options });
          throws(() => metric.observe(NaN), /not a valid number/);
          throws(() => metric.observe({ b: 1 }, 1), /not included/);
          throws(() => metric.labels('1').observe('1' as never), /not a valid number/);
          throws(() => metric.labels('1', '2'), /Invalid number of arguments/);
        }
        counter.inc(NaN);
        counter.inc();
      });
      assert.deepEqual(service.saved(), { c: 1 });
    });

    test('label values stay apart, whatever they contain', async () => {
      const service = new Service(name);
      await service.run(({ client }) => {
        const counter = new client.Counter({ name: 'c', help: 'help', labelNames: ['a', 'b'] });
        const labels = { a: 'x,', b: 'y' };
        counter.inc(labels, 1);
        counter.inc(Object.assign(labels, { a: 'x', b: ',y' }), 2);
        counter.inc({ a: 'x' }, 3);
        counter.inc({ a: undefined, b: 'x' }, 4);
        counter.inc({ a: '"\\\n€😀', b: null as never }, 5);
        for (let i = 0; i < 500; i++) counter.inc({ a: 'n'.repeat(i + 1) }, i);
        counter.inc({ a: 'x' }, 3);
      });
      assert.deepEqual(service.saved(), {
        'c{a="x,",b="y"}': 1,
        'c{a="x",b=",y"}': 2,
        'c{a="x"}': 6,
        'c{b="x"}': 4,
        'c{a="\\"\\\\\\n€😀",b="null"}': 5,
        ...Object.fromEntries(Array.from({ length: 500 }, (_, i) => [`c{a="${'n'.repeat(i + 1)}"}`, i])),
      });
    });

    test('reset, remove and zero lower nothing, and a warning says so', async () => {
      const service = new Service(name);
      const { result, warnings } = await service.run(async ({ client, scrape }) => {
        const options = { help: 'help', labelNames: ['a'] };
        const counter = new client.Counter({ name: 'c', ...options });
        const histogram = new client.Histogram({ name: 'h', buckets: [], ...options });
        for (const lower of [() => counter.remove('1'), () => client.register.resetMetrics(), () => {}]) {
          counter.inc({ a: 1 });
          histogram.observe({ a: 1 }, 2);
          lower();
        }
        histogram.zero({ a: 1 });
        return scrape();
      });
      assert.deepEqual(service.saved(), { 'c{a="1"}': 3, 'h_sum{a="1"}': 6, 'h_bucket{a="1",le="+Inf"}': 3 });
      assert.deepEqual(result, ['c{a="1"} 3', 'h_bucket{le="+Inf",a="1"} 3', 'h_sum{a="1"} 6', 'h_count{a="1"} 3']);
      assert.equal(warnings.length, 1);
      assert.match(`${warnings}`, /remove\(\) does not lower c, .* collect function/);
    });

    test('metrics that copy a total are not persisted', async () => {
      const service = new Service(name);
      const { result, warnings } = await service.run(async ({ client, scrape }) => {
        client.collectDefaultMetrics();
        const summary = client.register.getSingleMetric('nodejs_eventloop_utilization_summary');
        if (summary instanceof client.Summary) summary.observe(0.5); // as its timer would
        new client.Counter({
          name: 'rows_total',
          help: 'help',
          async collect() {
            this.reset();
            this.inc(await Promise.resolve(70));
          },
        });
        await scrape();
        return scrape();
      });
      assert.ok(result.includes('rows_total 70'));
      assert.equal(result.filter((line) => line.startsWith('process_cpu_')).length, 3);
      assert.deepEqual(
        Object.keys(service.saved()).filter((sample) => !/^nodejs_(gc|eventloop)_/.test(sample)),
        [],
      );
      assert.deepEqual(warnings, []);
    });

    test('a metric with a name like that of a default metric, and an unknown option, is persisted', async () => {
      const service = new Service(name);
      await service.run(({ client }) => {
        const options = { name: 'child_process_cpu_seconds_total', help: 'help', type: 'counter' };
        new client.Counter(options).inc();
      });
      assert.deepEqual(service.saved(), { child_process_cpu_seconds_total: 1 });
    });

    test('an increment counts once in any number of registries', async () => {
      const service = new Service(name);
      const { result } = await service.run(({ client }) => {
        const registers = [new client.Registry(), new client.Registry()];
        new client.Counter({ name: 'none', help: 'help', registers: [] }).inc();
        new client.Counter({ name: 'both', help: 'help', registers }).inc();
        for (const registry of registers)
          new client.Counter({ name: 'twin', help: 'help', registers: [registry] }).inc();
        return Promise.all(registers.map((registry) => registry.getSingleMetricAsString('twin')));
      });
      assert.deepEqual(service.saved(), { none: 1, both: 1, twin: 2 });
      assert.deepEqual(result, Array(2).fill('# HELP twin help\n# TYPE twin counter\ntwin 2'));
    });
  });
}
