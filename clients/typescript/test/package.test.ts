import assert from 'node:assert/strict';
import { cpSync, existsSync, mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { basename, delimiter, join, resolve } from 'node:path';
import { after, before, test } from 'node:test';
import { build } from 'esbuild';
import { type Node, PACKAGE, QUIPU, run, startNode, tempDir } from './helpers.js';

let node: Node;
before(async () => {
  node = await startNode();
});
after(() => node.stop());

const read = (...path: string[]) => readFileSync(join(...path), 'utf8');

function readmeBlocks(language: string): string[] {
  const blocks = read(PACKAGE, 'README.md').matchAll(/^```(\w+)\n(.*?)^```/gms);
  return [...blocks].filter((block) => block[1] === language).map((block) => block[2] ?? '');
}

test('the wire types are current', async () => {
  const output = join(tempDir(), 'openapi.ts');
  await run(process.execPath, [join(PACKAGE, 'scripts/generate.mjs'), node.url, output]);
  assert.ok(read(output) === read(PACKAGE, 'src/openapi.ts'), 'start a node, and run "npm run generate"');
});

test("the README's commands install the package from a clone, and its examples work", async () => {
  const dir = tempDir();
  const filter = (path: string) => !['node_modules', 'dist', 'build'].includes(basename(path));
  cpSync(PACKAGE, join(dir, 'quipu/clients/typescript'), { recursive: true, filter });
  const cwd = join(dir, 'project');
  mkdirSync(cwd);
  writeFileSync(join(cwd, 'package.json'), '{}');
  const env = { ...process.env, npm_config_prefer_offline: 'true', npm_config_audit: 'false', FORCE_COLOR: '0' };
  await run('sh', ['-ec', readmeBlocks('sh')[0] ?? ''], { cwd, env });
  assert.ok(existsSync(join(cwd, 'node_modules/quipu-client/LICENSE')));
  assert.ok(!existsSync(join(cwd, 'node_modules/ioredis')));
  await run(process.execPath, ['-e', "new (require('quipu-client').Client)()"], { cwd });

  symlinkSync(join(PACKAGE, 'node_modules/prom-client'), join(cwd, 'node_modules/prom-client'));
  const count = "new client.Counter({ name: 'c', help: 'help' }).inc(); console.log(await client.register.metrics());";
  writeFileSync(join(cwd, 'persist.mjs'), readmeBlocks('js')[0] + count);
  const persistEnv = { PROMETHEUS_MULTIPROC_DIR: tempDir() };
  await run(process.execPath, ['persist.mjs'], { cwd, env: persistEnv });
  assert.match((await run(process.execPath, ['persist.mjs'], { cwd, env: persistEnv })).stdout, /^c 2$/m);

  for (const name of ['ioredis', '@types']) {
    symlinkSync(join(PACKAGE, 'node_modules', name), join(cwd, 'node_modules', name));
  }
  const examples = readmeBlocks('ts');
  writeFileSync(join(cwd, 'fixture.mts'), examples.pop() ?? ''); // the last example is a file of tests
  const program = examples
    .join('')
    .replaceAll('127.0.0.1:8080', new URL(node.url).host)
    .replaceAll(':6380', `:${node.redisPort}`);
  writeFileSync(join(cwd, 'readme.mts'), program);
  const flags = '--strict --exactOptionalPropertyTypes --module nodenext --types node --skipLibCheck';
  await run(join(PACKAGE, 'node_modules/.bin/tsc'), [...flags.split(' '), 'readme.mts', 'fixture.mts'], { cwd });
  const { stdout } = await run(process.execPath, ['readme.mjs'], { cwd, env });
  const comments = [...program.matchAll(/console\.log.*; \/\/ (.*)/g)].map((match) => match[1]);
  assert.deepEqual(stdout.trim().split('\n'), comments);

  // Run the tests three times at once, with variables that are meant for a real cluster.
  const [bin, temp] = [tempDir(), tempDir()];
  symlinkSync(resolve(QUIPU), join(bin, 'quipu'));
  const testEnv = { PATH: bin + delimiter + process.env.PATH, TMPDIR: temp, QUIPU_DATA: 'data', QUIPU_TENANT: 'real' };
  const runs = [1, 2, 3].map(() => run(process.execPath, ['fixture.mjs'], { cwd, env: testEnv }));
  for (const result of await Promise.all(runs)) assert.match(result.stdout, /pass 1/);
  assert.deepEqual(readdirSync(temp), []);
});

test('import and require give the same classes, also in an ESM bundle', async () => {
  const cwd = tempDir();
  mkdirSync(join(cwd, 'node_modules'));
  symlinkSync(PACKAGE, join(cwd, 'node_modules/quipu-client'));
  symlinkSync(join(PACKAGE, 'node_modules/ioredis'), join(cwd, 'node_modules/ioredis'));
  const program = `
    import assert from 'node:assert';
    import { Redis } from 'ioredis';
    import { Client, NotAppliedError } from 'quipu-client';
    import { once } from 'quipu-client/ioredis';
    import Required from './required.cjs';
    assert.equal(Required, NotAppliedError);
    const redis = once(new Redis(${node.redisPort}, '127.0.0.1'));
    assert.throws(() => redis.watch('n'), NotAppliedError);
    await redis.set('bundle', 1);
    await redis.quit();
    console.log(await new Client({ servers: '${node.url}' }).add('bundle', 1));`;
  writeFileSync(join(cwd, 'main.mjs'), program);
  writeFileSync(join(cwd, 'required.cjs'), "module.exports = require('quipu-client').NotAppliedError;");
  await build({
    entryPoints: [join(cwd, 'main.mjs')],
    outfile: join(cwd, 'bundle.mjs'),
    bundle: true,
    platform: 'node',
    format: 'esm',
    external: ['ioredis'],
  });
  for (const file of ['main.mjs', 'bundle.mjs']) {
    assert.equal((await run(process.execPath, [file], { cwd })).stdout, '2\n');
  }
});
