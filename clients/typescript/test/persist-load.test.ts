// The ways to load the module, and to install a client.
import assert from 'node:assert/strict';
import { cpSync, readdirSync, rmSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import { build } from 'esbuild';
import { PACKAGE } from './helpers.js';
import { encodeFile, PRELOAD, Service } from './service.js';

const COUNT = "new client.Counter({ name: 'c', help: 'help' }).inc();";
const COMMONJS = `const client = require('prom-client'); ${COUNT}`;
const ESM = `import client from 'prom-client'; ${COUNT}`;

describe('loading', { concurrency: 4 }, () => {
  const cases: Record<string, { file: string; source: string; flags?: string[]; options?: string }> = {
    '--require with an ES module': { file: 'app.mjs', source: ESM, flags: PRELOAD },
    '--import with an ES module': { file: 'app.mjs', source: ESM, flags: ['--import', 'quipu-client/persist'] },
    '--import with CommonJS': { file: 'app.cjs', source: COMMONJS, flags: ['--import', 'quipu-client/persist'] },
    NODE_OPTIONS: { file: 'app.cjs', source: COMMONJS, options: PRELOAD.join(' ') },
    "the service's first import": { file: 'app.mjs', source: `import 'quipu-client/persist'; ${ESM}` },
    'a require after that of the client': {
      file: 'app.cjs',
      source: `const client = require('prom-client'); require('quipu-client/persist'); ${COUNT}`,
    },
    'a dynamic import of the successor': {
      file: 'app.mjs',
      source: `const client = await import('@prometheus-io/client'); ${COUNT}`,
      flags: PRELOAD,
    },
  };
  for (const [name, { file, source, flags = [], options }] of Object.entries(cases)) {
    test(name, async () => {
      const service = new Service();
      service.env.NODE_OPTIONS = options;
      service.write(file, source);
      assert.deepEqual((await service.node([...flags, file])).warnings, []);
      assert.deepEqual(service.saved(), { c: 1 });
    });
  }

  const CHILDREN = `${COMMONJS}
    const { fork } = require('node:child_process');
    if (!process.send) fork(__filename, { cwd: '/' }).on('exit', (code) => { process.exitCode = code; });`;
  for (const flag of ['--require ', '--require=', '-r ', '--import ', '--import=']) {
    for (const place of ['NODE_OPTIONS', 'the command']) {
      test(`a child in another directory inherits "${flag}" from ${place}`, async () => {
        const service = new Service();
        const option = `${flag}quipu-client/persist`;
        if (place === 'NODE_OPTIONS') service.env.NODE_OPTIONS = `--no-deprecation ${option} --trace-uncaught`;
        service.write('app.cjs', CHILDREN);
        await service.node(place === 'NODE_OPTIONS' ? ['app.cjs'] : [...option.split(' '), 'app.cjs']);
        assert.deepEqual(service.saved(), { c: 2 });
      });
    }
  }

  for (const flag of ['--require', '--import']) {
    test(`a child inherits ${flag} with a quoted name, an unusual path and no directory for metrics`, async () => {
      const service = new Service();
      const installed = join(service.cwd, 'a "b" #c');
      for (const part of ['dist', 'package.json'])
        cpSync(join(PACKAGE, part), join(installed, part), { recursive: true });
      rmSync(join(service.cwd, 'node_modules/quipu-client'));
      symlinkSync(installed, join(service.cwd, 'node_modules/quipu-client'));
      service.env = { NODE_OPTIONS: `${flag} "quipu-client/persist"` };
      service.write('app.cjs', CHILDREN);
      assert.deepEqual(await service.node(['app.cjs']), { result: '', warnings: [] });
    });
  }

  test('nested copies of a client, and the layout of pnpm', async () => {
    const service = new Service();
    service.env.NODE_PATH = join(PACKAGE, 'node_modules'); // for the dependencies of the copies
    const modules = join(service.cwd, 'node_modules');
    const stored = '.pnpm/prom-client@15.1.3/node_modules/prom-client';
    for (const copy of ['nested/node_modules/prom-client', stored]) {
      cpSync(join(PACKAGE, 'node_modules/prom-client'), join(modules, copy), { recursive: true, dereference: true });
    }
    service.write('node_modules/nested/index.js', COMMONJS);
    service.write('node_modules/linked/index.mjs', ESM);
    service.write('node_modules/linked/node_modules/.keep', '');
    symlinkSync(join(modules, stored), join(modules, 'linked/node_modules/prom-client'));
    service.write('app.mjs', `import 'nested'; import 'linked/index.mjs'; ${ESM}`);
    await service.node([...PRELOAD, 'app.mjs']);
    assert.deepEqual(service.saved(), { c: 3 });
  });

  test('a bundle calls persist, and a second copy of the module counts nothing twice', async () => {
    const service = new Service();
    service.write(
      'app.mjs',
      `import { persist } from 'quipu-client/persist'; persist(client); persist(client); ${ESM}`,
    );
    const bundle = (outfile: string, external: string[]) =>
      build({
        absWorkingDir: service.cwd,
        entryPoints: ['app.mjs'],
        outfile,
        bundle: true,
        platform: 'node',
        external,
      });
    await Promise.all([bundle('with-client.cjs', []), bundle('without-client.cjs', ['prom-client'])]);
    await Promise.all([service.node(['with-client.cjs']), service.node([...PRELOAD, 'without-client.cjs'])]);
    assert.deepEqual(service.saved(), { c: 2 });
  });

  test('without the variable, nothing is patched or written', async () => {
    const service = new Service();
    service.env = { PROMETHEUS_MULTIPROC_DIR: '' };
    const source = `
      const client = require('prom-client');
      const before = client.Counter.prototype.incWithoutExemplar;
      require('quipu-client/persist').persist(client);
      ${COUNT}
      console.log(before === client.Counter.prototype.incWithoutExemplar);`;
    assert.deepEqual(await service.node(['-e', source]), { result: 'true\n', warnings: [] });
    assert.deepEqual(readdirSync(service.cwd).sort(), ['metrics', 'node_modules']);
  });

  test('an unsupported client works as before, with one warning', async () => {
    const service = new Service();
    service.write('old/node_modules/prom-client/index.js', 'exports.Counter = class { inc() { console.log(1); } };');
    service.write('old/app.cjs', `require('prom-client'); ${COMMONJS}`);
    const { result, warnings } = await service.node([...PRELOAD, 'old/app.cjs']);
    assert.equal(result, '1\n');
    assert.equal(warnings.length, 1);
    assert.match(`${warnings}`, /metrics of prom-client: .*no method Counter.incWithoutExemplar.* Use prom-client 15/);
  });

  test('a metric that is older than the patch keeps its own value, with a warning', async () => {
    const service = new Service();
    service.write('metrics/counter_restored.db', encodeFile([[['c', 'c', {}, 'help'], 100]]));
    const source = `${COMMONJS}
      require('quipu-client/persist');
      client.register.resetMetrics();
      client.register.getSingleMetric('c').inc(2);
      client.register.metrics().then(console.log);`;
    const { result, warnings } = await service.node(['-e', source]);
    assert.match(result, /^c 2$/m);
    assert.match(`${warnings}`, /metrics such as c are not persisted/);
  });
});
