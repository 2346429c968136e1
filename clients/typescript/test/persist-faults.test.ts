// A fault of the directory never reaches the service, and loses nothing that can still be saved.
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { describe, test } from 'node:test';
import { type Context, encodeFile, PRELOAD, Service } from './service.js';

describe('the directory', { concurrency: 4 }, () => {
  const withoutDirectory = () => {
    const service = new Service();
    rmSync(service.directory, { recursive: true });
    return service;
  };

  test('is missing, until an increment finds it', async () => {
    const service = withoutDirectory();
    const { result, warnings } = await service.run(async ({ client, scrape }) => {
      const counter = new client.Counter({ name: 'c', help: 'help' });
      const summary = new client.Summary({ name: 's', help: 'help', percentiles: [] });
      const count = () => {
        counter.inc();
        summary.observe(3);
      };
      count();
      count();
      const during = await scrape();
      require('node:fs').mkdirSync('metrics');
      count();
      return [during, await scrape()];
    });
    assert.deepEqual(result, [
      ['c 2', 's_sum 6', 's_count 2'],
      ['c 3', 's_sum 9', 's_count 3'],
    ]);
    assert.deepEqual(service.saved(), { c: 3, s_sum: 9, s_count: 3 });
    assert.equal(warnings.length, 1);
    assert.match(`${warnings}`, /^QuipuWarning: cannot save metrics in .*metrics: .*ENOENT.* Make sure that it exists/);
  });

  test('appears while the service is idle', async () => {
    const service = withoutDirectory();
    await service.run(({ client, until }) => {
      const fs = require('node:fs');
      new client.Counter({ name: 'c', help: 'help' }).inc(2);
      fs.mkdirSync('metrics');
      return until(() => fs.readdirSync('metrics').length > 0);
    });
    assert.deepEqual(service.saved(), { c: 2 });
  });

  test('appears just before the service exits, which the retries do not delay', async () => {
    const service = withoutDirectory();
    const count = "new (require('prom-client').Counter)({ name: 'c', help: 'help' }).inc(2);";
    await service.node([...PRELOAD, '-e', count]);
    await service.node([...PRELOAD, '-e', `${count} require('node:fs').mkdirSync('metrics');`]);
    assert.deepEqual(service.saved(), { c: 2 });
  });

  test('is deleted, and the open file still gets every increment', async () => {
    const service = new Service();
    service.write('metrics/counter_1_a.db', encodeFile([[['c', 'c', {}, ''], 100]]));
    const { result } = await service.run(async ({ client, scrape }) => {
      const fs: typeof import('node:fs') = require('node:fs');
      const counter = new client.Counter({ name: 'c', help: 'help', labelNames: ['a'] });
      counter.inc();
      await scrape();
      // As quipu run does, keep the file under another name.
      const own = fs.readdirSync('metrics').find((name) => name !== 'counter_1_a.db');
      fs.linkSync(`metrics/${own}`, 'link');
      fs.rmSync('metrics', { recursive: true });
      counter.inc();
      const during = await scrape();
      fs.mkdirSync('metrics');
      counter.inc({ a: 1 });
      const after = await scrape();
      fs.renameSync('link', 'metrics/link');
      return [during, after];
    });
    assert.deepEqual(result, [['c 102'], ['c 102', 'c{a="1"} 1']]);
    assert.deepEqual(service.saved(), { c: 2, 'c{a="1"}': 1 });
  });

  // The file may grow by this many bytes, which ends in the key's length or in the value of the new entry.
  for (const room of [2, 44]) {
    test(`is full after ${room} more bytes`, async () => {
      const service = new Service();
      service.env.ROOM = `${room}`;
      const main = async ({ client, run }: Context) => {
        const fs = require('node:fs');
        const counter = new client.Counter({ name: 'c', help: 'help', labelNames: ['a'] });
        counter.inc({ a: 'old' });
        const { writeSync } = fs;
        let limit: number | undefined;
        fs.writeSync = (fd: number, data: Buffer, from: number, length: number, at?: number) => {
          if (at === undefined) return writeSync(fd, data, from, length);
          limit ??= fs.fstatSync(fd).size + Number(process.env.ROOM);
          if (at >= (limit as number)) throw new Error('ENOSPC');
          return writeSync(fd, data, from, Math.min(length, (limit as number) - at), at);
        };
        for (const a of ['new', 'old', 'new']) counter.inc({ a }, 0.1);
        if (run === 0) return;
        limit = Infinity;
        counter.inc({ a: 'old' }, 0);
      };
      const { warnings } = await service.run(main);
      assert.deepEqual(service.saved(), { 'c{a="old"}': 1.1 });
      assert.equal(warnings.length, 1);
      assert.match(`${warnings}`, /ENOSPC.* free space/);
      await service.run(main);
      assert.deepEqual(service.saved(), { 'c{a="old"}': 2.2, 'c{a="new"}': 0.2 });
    });
  }

  test('is read-only for a while', async () => {
    const service = new Service();
    await service.run(({ client }) => {
      const fs = require('node:fs');
      const counter = new client.Counter({ name: 'c', help: 'help', labelNames: ['a'] });
      for (const a of [1, 2, 3]) counter.inc({ a });
      const { writeSync } = fs;
      fs.writeSync = () => {
        throw new Error('EROFS');
      };
      for (const a of [3, 1, 4]) counter.inc({ a });
      fs.writeSync = writeSync;
      counter.inc({ a: 2 });
    });
    assert.deepEqual(service.saved(), { 'c{a="1"}': 2, 'c{a="2"}': 2, 'c{a="3"}': 2, 'c{a="4"}': 1 });
  });

  test('has damaged files, whose earlier entries count', async () => {
    const service = new Service();
    const entry = (value: number): [unknown, number] => [['c', 'c', {}, ''], value];
    service.write('metrics/counter_1_badkey.db', encodeFile([entry(10), [{}, 1000], entry(1000)]));
    service.write('metrics/counter_1_cutoff.db', encodeFile([entry(20), entry(1000)]).subarray(0, -12));
    service.write('metrics/counter_1_noise.db', Buffer.alloc(100, 0xff));
    service.write('metrics/counter_1_folder.db/file', '');
    const { result, warnings } = await service.run(async ({ client, scrape }) => {
      new client.Counter({ name: 'c', help: 'help' }).inc();
      return [...(await scrape()), ...(await scrape())];
    });
    assert.deepEqual(result, ['c 31', 'c 31']);
    assert.equal(warnings.length, 2);
    assert.match(`${warnings}`, /counter_1_badkey.db is damaged/);
    assert.match(`${warnings}`, /cannot read metrics in .*EISDIR/);
  });
});
